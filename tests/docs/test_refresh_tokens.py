"""`examples/linked_accounts` has the OAuth recipe, and keeps its links on three nodes, in virtual time."""

import ast
import asyncio
import runpy
from types import SimpleNamespace

import pytest

from pydrm import Websocket
from tests.docs.grants import grants_in_memory
from tests.docs.oauth import Provider
from tests.docs.pages import ROOT, blocks
from tests.docs.three_nodes import start_three, until
from tests.real_kinds.cluster import with_cluster

APP = ROOT / "examples/linked_accounts/app.py"


def test_example_has_the_printed_recipe():
    """So the tests of the recipe cover the example too."""

    def statements(code):
        return {ast.unparse(statement) for statement in ast.parse(code).body}

    page = [block.code for block in blocks("python") if block.page == "docs/expiring-credentials.md"]
    recipe = "".join(page[:2]).replace("grants", "links").replace(" TOKEN_URL,", ' f"{PROVIDER}/token",')

    missing = statements(recipe) - statements(APP.read_text())

    assert [text for text in missing if not text.startswith(("from pydrm ", "TOKEN_URL ", "drm "))] == []


@pytest.mark.slow
@pytest.mark.parametrize("connections", [1, 3])
@with_cluster
async def test_links_survive_a_database_outage_and_moves_during_their_logins(cluster, monkeypatch, connections):
    accounts, provider, is_down = ["ann", "bob", "cat"], Provider(latency_s=1), False
    address = await cluster.serve_http(provider.respond)
    grants = grants_in_memory(cluster.clock.wall, **{account: f"{account}:0" for account in accounts})

    async def sql(query, values=None, **named):
        if is_down:
            raise ConnectionRefusedError
        return await grants(query.replace("links", "grants"), values) if values else [(0,)]  # or the position

    def register(drm):
        with monkeypatch.context() as patch:
            for name, value in {
                "DATABASE_URL": "",
                "PROVIDER_URL": "",
                "PYDRM_CLUSTER": "x",
                "PYDRM_NODE": "x",
            }.items():
                patch.setenv(name, value)
            login = runpy.run_path(str(APP))["login"]
        login.__globals__.update(sql=sql, PROVIDER=f"http://{address}", time=SimpleNamespace(time=cluster.clock.wall))
        drm.on_connect("login")(login)

    drm = (await start_three(cluster, register))["a"]
    link = {"url": f"ws://{address}/socket?after={{checkpoint}}", "on_connect": "login", "checkpoint_start": "0"}
    ids = [(f"{account}-{number}", account) for account in accounts for number in range(connections)]
    await drm.add(*(Websocket(id, values={"account": account}, budget=account, **link) for id, account in ids))
    await until(lambda: len(provider.refreshes) == len(accounts))

    is_down = True
    await asyncio.sleep(40)
    is_down = False

    await until(lambda: provider.revoked or {row["state"] for row in drm.resources()} == {"open"})
    assert provider.revoked == {}
