"""
Every kind fails, shows why and when it will retry, is repaired, and works again at once.

See also tests/scenarios/failure_rules.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from redis.asyncio import Redis

from pydrm import ClusterRefused, Hold, Message, Permanent, Resource, ResourceManager, Temporary
from pydrm.agent.handles.parts import early_attempts
from pydrm.agent.relay import reconnect
from pydrm.handlers.webhook import judge
from pydrm.handlers.websocket import failures
from pydrm.system.backoff import Backoff
from tests.handlers.http_server import site
from tests.support.servers import redis_server
from tests.support.waiting import until

HOUR_S = 3600.0
WEBHOOK = {"topics": "orders", "secret": "whsec_" + "A" * 32, "allow": ["127.0.0.0/8"]}

# The fields of each kind, and what its status says while its credentials are rejected.
KINDS: dict[str, tuple[dict[str, Any], str]] = {
    "websocket": ({}, "HTTP status 401"),
    "http_stream": ({}, "HTTP status 401"),
    "http_poll": ({"interval": HOUR_S}, "HTTP status 401"),
    "webhook": (WEBHOOK, "HTTP status 401"),
    "source.http": ({"poll": HOUR_S}, "status 401"),
    "redis_pubsub": ({"channels": "c"}, "password"),
    "redis_stream": ({"streams": "c"}, "password"),
    "custom": ({}, "login failed"),
}


@pytest.fixture(autouse=True)
def long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each backoff of a resource last an hour, so that only an early attempt can open it."""
    next_s = Backoff.next_s
    monkeypatch.setattr(Backoff, "next_s", lambda self: HOUR_S if self.cap_s > 1 else next_s(self))
    monkeypatch.setattr(judge, "delay_s", lambda tries, chance, schedule: HOUR_S if tries < 2 else None)
    monkeypatch.setattr(early_attempts, "WORKING_SPACING_S", 0.0)
    monkeypatch.setattr(early_attempts, "SPACING_S", 0.05)
    monkeypatch.setattr(reconnect, "SPACING_S", 0.05)


class Account:
    """One resource, "r1", on a cluster of one. Its third party rejects it until `repair` is called."""

    def __init__(self, **settings: Any) -> None:
        settings = {"give_up_after": 0, **settings}
        self.drm = ResourceManager(cluster="orders", node="a", lease_ttl=30, checkpoint_interval=0.1, **settings)
        self.status = 401
        self.headers: dict[str, str] = {}
        self.error: Exception = Temporary("login failed")
        self.attempts = 0
        self.accepted: list[bytes] = []
        self.redis: Redis | None = None
        self.fields: dict[str, Any] = {}
        self.drm.handler("custom")(self._custom)

    @property
    def row(self) -> Any:
        return next(row for row in self.drm.resources() if row["id"] == "r1")

    async def until_waiting(self, attempts: int = 0) -> None:
        await until(lambda: self.attempts >= attempts and self.row["state"] == "retrying" and self.row["next_try"])

    async def until_state(self, state: str) -> None:
        await until(lambda: self.row["state"] == state)

    async def repair(self) -> None:
        self.status = 200
        if self.redis is not None:
            await self.redis.config_set("requirepass", "new")

    async def respond(self, request: web.Request) -> web.StreamResponse:
        self.attempts += 1
        if self.status != 200:
            return web.Response(status=self.status, headers=self.headers)
        self.accepted.append(await request.read())
        if "Upgrade" in request.headers:
            connection = web.WebSocketResponse()
            await connection.prepare(request)
            async for message in connection:
                await connection.close(code=4001, message=message.data.encode())
            return connection
        if "event-stream" in request.headers.get("Accept", ""):
            await web.StreamResponse(headers={"Content-Type": "text/event-stream"}).prepare(request)
            await asyncio.Event().wait()
        return web.json_response([], headers=self.headers)

    async def _custom(self, hold: Hold) -> None:
        self.attempts += 1
        if self.status != 200:
            raise self.error
        hold.ready()
        await asyncio.Event().wait()

    @contextlib.asynccontextmanager
    async def holding(self, kind: str, directory: Path | None = None, **fields: Any) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            if kind.startswith("redis"):
                assert directory is not None
                port = stack.enter_context(redis_server(directory, "--requirepass", "old")).port
                self.redis = await stack.enter_async_context(Redis(port=port, password="old"))
                fields |= {"url": f"redis://127.0.0.1:{port}", "password": "new"}
            else:
                server = await stack.enter_async_context(site())
                server.answer = self.respond
                fields["url"] = server.url.replace("http", "ws") if kind == "websocket" else server.url
            self.fields = {"kind": kind, **KINDS[kind][0], **fields}
            await stack.enter_async_context(self.drm)
            await self.drm.add(Resource("r1", **self.fields))
            if kind == "webhook":
                await self.drm.publish("orders", 1)
            yield


@pytest.mark.sampled(every=11)
@pytest.mark.parametrize("action", ["resume", "pause and resume", "change"])
@pytest.mark.parametrize("kind", KINDS)
def test_repaired_resource_works_again_at_once(kind: str, action: str, tmp_path: Path) -> None:
    async def scenario() -> None:
        account = Account()
        drm = account.drm
        async with account.holding(kind, tmp_path):
            await account.until_waiting()
            assert KINDS[kind][1] in account.row["detail"]
            assert account.row["next_try"] > time.time() + HOUR_S / 3
            assert drm.why("r1")["remedy"] == "to retry now: pydrm reconnect r1"

            await account.repair()
            if action == "change":
                await drm.add(Resource("r1", **account.fields, give_up_after=0))
            else:
                if action == "pause and resume":
                    await drm.pause("r1")
                    await account.until_state("paused")
                await drm.resume("r1")

            await until(lambda: account.row["state"] == "open" and (kind != "webhook" or account.accepted == [b"1"]))
            assert account.row["next_try"] is None

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["http_poll", "webhook"])
def test_new_holder_keeps_and_shows_the_wait(kind: str) -> None:
    async def scenario() -> None:
        account = Account()
        async with account.holding(kind):
            await account.until_waiting()
            await until(lambda: kind == "webhook" or "status" in account.drm.get_checkpoint("r1"))
            token = account.row["token"]

            await account.drm.add(Resource("r1", **account.fields))
            await account.drm.force_release("r1", reason="a test")

            await until(lambda: account.row["token"] not in (None, token))
            await account.until_waiting()
            assert "HTTP status 401" in account.row["detail"]
            assert account.attempts == 1

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["websocket", "http_poll", "webhook"])
def test_early_attempts_cause_no_quarantine_and_no_dead_letter(kind: str) -> None:
    async def scenario() -> None:
        account = Account(give_up_after=2)
        async with account.holding(kind):
            for attempts in range(1, 5):
                await account.until_waiting(attempts)
                await account.drm.reconnect("r1")

            await account.until_waiting(5)
            assert "parked" not in [entry["happened"] for entry in account.drm.history("r1")]
            assert await account.drm.webhooks.failed() == []

    asyncio.run(scenario())


def test_reconnect_leaves_the_retry_after_of_a_successful_poll_alone() -> None:
    async def scenario() -> None:
        account = Account()
        account.status, account.headers = 200, {"Retry-After": "600"}
        async with account.holding("http_poll"):
            await account.until_state("open")

            await account.drm.reconnect("r1")
            await asyncio.sleep(0.5)

            assert account.attempts == 1

    asyncio.run(scenario())


@pytest.mark.parametrize(("state", "error"), [("failed", Permanent("revoked")), ("quarantined", Temporary("down"))])
def test_reconnect_ends_a_failure_or_a_quarantine_but_no_pause(state: str, error: Exception) -> None:
    async def scenario() -> None:
        account = Account(give_up_after=1, quarantine=HOUR_S)
        account.error = error
        async with account.holding("custom"):
            await account.until_state(state)
            await account.repair()

            await account.drm.reconnect("r1")
            await account.until_state("open")

            await account.drm.pause("r1")
            await account.until_state("paused")
            with pytest.raises(ClusterRefused, match="no node holds"):
                await account.drm.reconnect("r1")

    asyncio.run(scenario())


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("action", ["reconnect", "change"])
@pytest.mark.parametrize("kind", ["websocket", "http_stream", "http_poll"])
def test_repair_outlasts_a_login_that_is_about_to_fail_permanently(kind: str, action: str) -> None:
    async def scenario() -> None:
        account, logins, is_repaired = Account(), [], asyncio.Event()
        hook = "on_request" if kind == "http_poll" else "on_connect"

        @getattr(account.drm, hook)
        async def login(request: object) -> None:
            logins.append(account.status)
            if account.status != 200:
                await is_repaired.wait()
                raise Permanent("revoked")

        async with account.holding(kind, **{hook: "login"}):
            await until(lambda: logins)

            await account.repair()
            if action == "change":
                await account.drm.add(Resource("r1", **account.fields, values={"version": 2}))
            else:
                await account.drm.reconnect("r1")
            is_repaired.set()

            await until(lambda: account.accepted and account.row["state"] == "open")
            assert logins == [401, 200]

    asyncio.run(scenario())


def test_reconnect_makes_a_quarantined_poll_request_at_once() -> None:
    async def scenario() -> None:
        account = Account(give_up_after=1, quarantine=HOUR_S)
        async with account.holding("http_poll"):
            await account.until_state("quarantined")
            await account.repair()

            await account.drm.reconnect("r1")

            await account.until_state("open")

    asyncio.run(scenario())


def test_refresh_returns_when_the_poll_has_succeeded_or_failed() -> None:
    async def scenario() -> None:
        account, seen = Account(), []

        @account.drm.on_message
        async def note(response: Message) -> None:
            seen.append(response.data)

        async with account.holding("http_poll", on_response="note", decode="json"):
            await account.until_waiting()
            with pytest.raises(ClusterRefused, match="poll 'r1' failed: HTTP status 401"):
                await account.drm.refresh("r1")
            await account.repair()

            await account.drm.refresh("r1")
            await asyncio.gather(*(account.drm.refresh("r1") for _ in range(50)))

            assert (seen, account.attempts) == ([[], []], 4)

    asyncio.run(scenario())


def test_idle_time_does_not_count_towards_disable_after() -> None:
    async def scenario() -> None:
        account = Account()
        async with account.holding("webhook", delivery="at_most_once", disable_after=1):
            await account.until_state("retrying")
            await asyncio.sleep(1.2)

            await account.drm.publish("orders", 2)

            await until(lambda: account.attempts == 2)
            await account.repair()
            await account.drm.publish("orders", 3)
            await until(lambda: account.accepted or account.row["state"] == "paused")
            assert account.accepted == [b"3"]

    asyncio.run(scenario())


def test_history_has_the_close_code_of_a_replaced_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failures, "UNAUTHORIZED_AFTER_S", 0)
    monkeypatch.setattr("pydrm.agent.handles.outcomes.progress.STABLE_S", 0)

    async def scenario() -> None:
        account = Account()
        await account.repair()

        @account.drm.on_connect("login")
        async def login(connect: object) -> None:
            pass

        async with account.holding("websocket", on_connect="login"):
            await account.until_state("open")

            await account.drm.send("r1", "replaced")

            await until(lambda: account.drm.history("r1")[-1]["text"].startswith("reopened on a"))
            assert "4001 (private use) replaced" in account.drm.history("r1")[-1]["text"]

    asyncio.run(scenario())
