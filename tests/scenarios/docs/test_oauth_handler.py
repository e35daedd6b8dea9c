"""The manual's custom handler with `OAuth`, and its tests of code that uses `OAuth` or `Database`."""

import asyncio
import os
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import psycopg
import pytest

from pydrm import Permanent, Reconnect, Temporary
from pydrm.integrations.oauth import OAuth, Token
from tests.scenarios.docs.pages import ROOT, blocks, imported_by
from tests.scenarios.docs.postgres_app import code_with, node
from tests.support.servers import postgres

pytestmark = pytest.mark.anyio

HANDLER = 'oauth.token(hold.resource["account"], rejected_token=token)'
TESTING = "docs/testing-your-handlers.md"


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def app(pydrm_hold):
    """The printed handler and the printed store, with a provider that issues the tokens "first" and "second"."""
    exec(code_with("class MemoryStore").replace("import myapp", ""), testing := imported_by(TESTING))
    app = SimpleNamespace(client=Mock(), hold=pydrm_hold("inbox", kind="mailbox", account="ann"))
    app.refresh = AsyncMock(side_effect=[{"access_token": "first"}, {"access_token": "second"}])
    app.log_in, app.follow_changes = AsyncMock(return_value=app.client), AsyncMock()
    app.oauth = OAuth(testing["MemoryStore"](), app.refresh)
    exec(code_with(HANDLER), page := vars(app) | {"drm": node()})
    app.run = lambda: page["mailbox"](app.hold)
    return app


@pytest.mark.parametrize("tried", [["first"], ["first", "second"]], ids=["accepted", "rejected"])
async def test_token_is_only_replaced_after_a_rejection(app, tried):
    app.log_in.side_effect = lambda token: app.client if token == tried[-1] else None

    await app.run()

    assert [call.args[0] for call in app.log_in.await_args_list] == tried
    assert (app.refresh.await_count, app.follow_changes.await_count, app.client.close.call_count) == (len(tried), 1, 1)


async def test_second_rejection_is_a_failure(app):
    app.log_in.return_value = None

    with pytest.raises(Temporary, match="rejected the login"):
        await app.run()

    assert (app.log_in.await_count, app.follow_changes.await_count) == (2, 0)


async def test_revoked_grant_is_permanent(app):
    app.refresh.side_effect = [{"error": "invalid_grant"}]

    with pytest.raises(Permanent, match="revoked"):
        await app.run()


async def test_expiry_closes_the_client_and_reconnects(app, monkeypatch):
    async def follow_changes(hold, client):
        await asyncio.Future()

    monkeypatch.setattr(Token, "expires_in", 0.01)
    app.follow_changes.side_effect = follow_changes

    with pytest.raises(Reconnect):
        await app.run()

    app.client.close.assert_called_once_with()


async def test_clients_own_timeout_is_a_failure(app):
    app.follow_changes.side_effect = TimeoutError

    with pytest.raises(TimeoutError):
        await app.run()


@pytest.mark.slow
def test_printed_tests_pass_with_the_printed_app(tmp_path, tmp_path_factory):
    app = ["import os; DATABASE_URL, oauth, log_in = os.environ['DATABASE_URL'], None, None"]
    app += map(code_with, ["database = Database(DATABASE_URL)", "Streams(database", HANDLER])
    tests = ["import pytest", code_with("class MemoryStore"), code_with("PGOPTIONS")]
    [schema] = [block.code for block in blocks("sql") if "create table streams" in block.code]
    (tmp_path / "myapp.py").write_text("\n".join(app))
    (tmp_path / "test_myapp.py").write_text("\n".join(tests))
    (tmp_path / "schema.sql").write_text(schema)
    (tmp_path / "pyproject.toml").write_text('[tool.pytest.ini_options]\nanyio_mode = "auto"')

    with postgres(tmp_path_factory.mktemp("postgres")) as server:
        url = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        settings = {"DATABASE_URL": url, "PYDRM_CLUSTER": "docs", "PYDRM_NODE": "a", "PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-m", "pytest", "-q", "-k", "not trio"]
        run = subprocess.run(
            command, env=os.environ | settings, cwd=tmp_path, capture_output=True, text=True, check=False
        )
        with psycopg.connect(url) as connection:
            left = connection.execute("select tablename from pg_tables where tablename = 'events'").fetchall()

    assert (run.returncode, "2 passed" in run.stdout, left) == (0, True, []), run.stdout
