"""
`examples/linked_accounts` on three replicas, against an OAuth server that we didn't write: npm's oidc-provider.

It replaces the refresh token at each use, and revokes the grant if one is used again. The test needs
`npm install --prefix DIRECTORY oidc-provider@9 ws@8`, with PYDRM_NODE_MODULES=DIRECTORY/node_modules.
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import psycopg
import pytest
from standardwebhooks import Webhook

from examples.linked_accounts.provider import Provider
from pydrm import Client
from pydrm.testing.ports import Ports
from tests.scenarios.docs.pages import ROOT
from tests.support.servers import Server, needed, postgres, program, running
from tests.support.waiting import PATIENCE_S, poll_interval

EXAMPLE = ROOT / "examples/linked_accounts"
ACCOUNTS = range(1, 7)
CLIENT = ("links", "the-secret")
SECRET = "whsec_" + "0" * 32


async def until(condition: Callable[[], object]) -> None:
    """The conditions block, and this loop serves the webhook receivers."""
    async with asyncio.timeout(PATIENCE_S):
        while not await asyncio.to_thread(condition):
            await asyncio.sleep(poll_interval(0.1))


class Service:
    """The replicas, their database and the OAuth server. They run until *stack* closes."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self._directory, self._stack = directory, stack
        ports = stack.enter_context(Ports())
        self.http = stack.enter_context(httpx.Client(timeout=PATIENCE_S, trust_env=False))
        web = {name: ports.reserve() for name in "abc"}
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        # Customers start at replica a, and return to b.
        self._start_url, redirect_uri = f"http://127.0.0.1:{web['a']}", f"http://127.0.0.1:{web['b']}/callback"
        self.issuer = self._start_oauth_server(ports.reserve(), redirect_uri)
        settings = {
            "DATABASE_URL": self._start_database(),
            "PROVIDER_URL": self.issuer,
            "CLIENT_ID": CLIENT[0],
            "CLIENT_SECRET": CLIENT[1],
            "REDIRECT_URI": redirect_uri,
            "WEBHOOK_NETWORKS": "127.0.0.0/8",
            "PYDRM_CLUSTER": "links",
            "PYDRM_PEERS": ",".join(f"{name}={address}" for name, address in peers.items()),
            "PYDRM_LEASE_TTL": "60",
            "PYDRM_STALL_TIMEOUT": "30",
        }
        admins = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        self.client = Client(admins["a"], timeout=PATIENCE_S)
        self.replicas = {}
        for name in "abc":
            own = {"PYDRM_BIND": peers[name], "PYDRM_ADMIN": admins[name]}
            self.replicas[name] = self._start_replica(name, web[name], settings | own)

    def link(self, account: int, receivers: Provider) -> None:
        """Click the button, and fill in the server's login and consent pages."""
        body = {"webhook_url": f"{receivers.url}/receivers/{account}", "webhook_secret": SECRET}
        with httpx.Client(timeout=PATIENCE_S, trust_env=False, follow_redirects=True) as browser:
            page = browser.get(browser.post(f"{self._start_url}/links/{account}/authorize", json=body).json()["url"])
            page = browser.post(page.url, data={"prompt": "login", "login": str(account), "password": "any"})
            page = browser.post(page.url, data={"prompt": "consent"})
        assert (page.status_code, page.text) == (200, f'{{"linked":{account}}}')

    def control(self, action: str = "read") -> dict[str, Any]:
        """Have the OAuth server do *action*, and return its record."""
        return self.http.post(f"{self.issuer}/test/{action}").json()

    def are_ready(self) -> bool:
        with contextlib.suppress(httpx.TransportError):
            urls = [f"http://127.0.0.1:{replica.port}/drm/readyz" for replica in self.replicas.values()]
            return all(self.http.get(url).is_success for url in urls)
        return False

    def stored(self, account: int) -> list[dict[str, Any]]:
        rows = self.database.execute("select data from events where account = %s order by id", [account])
        return [data for (data,) in rows]

    def _start_oauth_server(self, port: int, redirect_uri: str) -> str:
        modules = Path(os.environ.get("PYDRM_NODE_MODULES", "node_modules")).absolute()
        if not (modules / "oidc-provider").exists():
            needed("oidc-provider is not installed (npm install oidc-provider@9 ws@8, and PYDRM_NODE_MODULES)")
        script = str(Path(__file__).with_name("oidc_provider.cjs"))
        command = ["env", f"NODE_PATH={modules}", program("node", "nodejs"), script, str(port), redirect_uri]
        self._stack.enter_context(running(command, port, self._folder("oauth")))
        return f"http://127.0.0.1:{port}"

    def _start_database(self) -> str:
        server = self._stack.enter_context(postgres(self._folder("postgres")))
        url = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        self.database = self._stack.enter_context(psycopg.connect(url, autocommit=True))
        self.database.execute((EXAMPLE / "schema.sql").read_text())
        return url

    def _start_replica(self, name: str, port: int, settings: dict[str, str]) -> Server:
        folder = self._folder(name)
        settings = settings | {"PYDRM_NODE": name, "PYDRM_DATA_DIR": str(folder / "data")}
        command = ["env", *(f"{key}={value}" for key, value in settings.items())]
        command += [sys.executable, "-m", "uvicorn", "app:app", "--app-dir", str(EXAMPLE), "--port", str(port)]
        replica = self._stack.enter_context(running(command, port, folder))
        self._stack.callback(replica.kill)  # the last replicas would wait for a quorum to hand over to
        return replica

    def _folder(self, name: str) -> Path:
        (self._directory / name).mkdir()
        return self._directory / name


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with contextlib.ExitStack() as stack:
        yield Service(tmp_path, stack)


async def every_event_arrives_once(service: Service, receivers: Provider) -> None:
    def received(account: int) -> list[dict[str, Any]]:
        by_id = {headers["webhook-id"]: (body, headers) for headers, body in list(receivers.webhooks[account])}
        return sorted((Webhook(SECRET).verify(*one)["data"] for one in by_id.values()), key=lambda data: data["seq"])

    newest = service.control("emit")["newest"]
    await until(lambda: all(min(len(service.stored(one)), len(received(one))) >= newest for one in ACCOUNTS))
    for account in ACCOUNTS:
        events = [{"seq": seq, "owner": str(account)} for seq in range(1, newest + 1)]
        assert service.stored(account) == received(account) == events


async def every_token_is_refreshed(service: Service, times: int) -> None:
    before = service.control()["refreshes"]
    wanted = {str(account): before.get(str(account), 0) + times for account in ACCOUNTS}
    await until(lambda: all(service.control()["refreshes"].get(key, 0) >= count for key, count in wanted.items()))


async def restart_during_a_refresh(service: Service, name: str, account: int) -> None:
    """Stop a replica while it has spent the token of *account*, and the replacement is still on its way."""
    replica, id = service.replicas[name], f"link-{account}:{account}"
    await asyncio.to_thread(service.client.move, id, name)
    await until(lambda: [service.client.resource(id)[key] for key in ("holder", "state")] == [name, "open"])
    service.control(f"hold/{account}")
    await until(lambda: service.control()["isHolding"])
    stop = asyncio.create_task(asyncio.to_thread(replica.stop))
    service.control("emit")
    await asyncio.wait([stop], timeout=2)  # long enough for a replica that doesn't wait to exit
    service.control("release")
    await stop
    await asyncio.to_thread(replica.start)
    await until(service.are_ready)


async def reuse_a_token(service: Service, account: int) -> None:
    [(token,)] = service.database.execute("select linked_with from links where account = %s", [account])
    service.http.post(
        f"{service.issuer}/token", data={"grant_type": "refresh_token", "refresh_token": token}, auth=CLIENT
    )
    await until(lambda: service.client.resource(f"link-{account}:{account}")["state"] == "failed")


@pytest.mark.slow
def test_grants_survive_refreshes_and_a_deploy_and_a_revoked_one_is_linked_again(service: Service) -> None:
    async def scenario() -> None:
        async with Provider().serve() as receivers:
            await until(service.are_ready)
            for account in ACCOUNTS:
                await asyncio.to_thread(service.link, account, receivers)
            await every_event_arrives_once(service, receivers)
            await every_token_is_refreshed(service, times=2)

            for account, name in enumerate(service.replicas, 2):
                await restart_during_a_refresh(service, name, account)
                await every_event_arrives_once(service, receivers)
            await every_token_is_refreshed(service, times=1)
            record = service.control()
            assert (record["errors"], record["revoked"]) == ([], 0)

            # This also shows that the server would have noticed a reuse above.
            await reuse_a_token(service, 1)
            record = service.control("emit")
            assert (record["errors"][0], record["revoked"]) == ("refresh token already used", 1)
            assert service.client.resource("link-1:1")["cause"] == "please link your account again"
            await asyncio.to_thread(service.link, 1, receivers)
            await every_event_arrives_once(service, receivers)

    asyncio.run(scenario())
