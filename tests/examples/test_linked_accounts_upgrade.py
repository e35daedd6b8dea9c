"""`examples/linked_accounts` takes turns with its version of 0.9.6 on the same tables, as its README describes."""

import asyncio
import re
import subprocess

import psycopg
import pytest

from examples.linked_accounts.provider import Provider
from tests.docs.pages import ROOT
from tests.servers import postgres
from tests.waiting import until

EXAMPLE = "examples/linked_accounts"


def released(name):
    shown = subprocess.run(["git", "show", f"8befec8:{EXAMPLE}/{name}"], cwd=ROOT, capture_output=True, check=False)
    if shown.returncode:
        pytest.skip("needs the history")
    return shown.stdout.decode()


@pytest.mark.slow
def test_deploy_and_rollback_keep_positions_tokens_and_definitions(tmp_path, monkeypatch):
    old, new, schema = released("app.py"), (ROOT / EXAMPLE / "app.py").read_text(), released("schema.sql")
    view_to_table, upgrade = re.findall(r"(?s)```sql\n(.*?)```", (ROOT / EXAMPLE / "README.md").read_text())

    async def serve_one_event(provider, code, migration=None):
        exec(code, app := {"__name__": "app"})
        async with app["lifespan"](app["app"]):
            await until(lambda: provider.sockets[1])
            assert provider.resumed_after[1] == len(provider.events[1])
            if migration:
                await asyncio.to_thread(database.execute, migration)
            provider.emit(1)
            await until(lambda: database.execute("select from events").rowcount >= len(provider.events[1]))
            definitions = [app["drm"].get(id) for id in ("link-1", "hook-1")]
        await until(lambda: not provider.sockets[1])
        database.execute("update links set expires_at = 0")  # so that the next version refreshes the token
        return definitions

    async def scenario():
        async with Provider().serve() as provider:
            monkeypatch.setenv("PROVIDER_URL", provider.url)
            row = [f"{provider.url}/receivers/1", "whsec_" + "0" * 32]
            database.execute("insert into links values (1, 'refresh-1', %s, %s)", row)
            definitions = await serve_one_event(provider, old)
            database.execute(upgrade)
            for code in (new, old, new):
                assert await serve_one_event(provider, code) == definitions
            for migration in (view_to_table, None):
                assert await serve_one_event(provider, new, migration) == definitions
            assert provider.rejections[1] == []

    with postgres(tmp_path) as server:
        url = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        settings = {"PYDRM_CLUSTER": "links", "PYDRM_NODE": "a", "PYDRM_LEASE_TTL": "60"}
        for name, value in (settings | {"DATABASE_URL": url, "WEBHOOK_NETWORKS": "127.0.0.0/8"}).items():
            monkeypatch.setenv(name, value)
        with psycopg.connect(url, autocommit=True) as database:
            database.execute(schema)
            asyncio.run(scenario())

            assert database.execute("select seq from events order by id").fetchall() == [(n,) for n in range(1, 7)]
