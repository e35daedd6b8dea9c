"""The login hook of `examples/linked_accounts` keeps a link, however its tokens are replaced."""

import contextlib
import re
import runpy
import sqlite3
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from aiohttp import web

from tests.real_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


class Account:
    """
    A token endpoint that accepts only its newest refresh token, and the app's row.

    Attributes:
        grant: Additional members of each grant.
        fault: Whether a save fails "before" or "after" its commit, if at all.
    """

    def __init__(self, database):
        self.valid, self.replaces, self.grant, self.fault = "refresh", True, {}, None
        self._database = database
        database.execute("create table links as select 1 as account, 'refresh' as refresh_token, 0 as position")

    async def respond(self, request):
        if (await request.post())["refresh_token"] != self.valid:
            return web.json_response({"error": "invalid_grant"}, status=400)
        grant = {"access_token": "access", **self.grant}
        if self.replaces:
            grant["refresh_token"] = self.valid = f"{self.valid}-next"
        return web.json_response(grant)

    async def sql(self, query, **values):
        fault = query.startswith("update") and self.fault
        if fault != "before":
            rows = self._database.execute(re.sub(r"%\((\w+)\)s", r":\1", query), values).fetchall()
        if fault:
            raise ConnectionResetError
        return rows

    async def load(self, account=1):
        return (await self.sql("select refresh_token from links"))[0][0]

    async def save(self, account, token):
        await self.sql("update links set refresh_token = :token", token=token)


def example(account, url):
    login = runpy.run_path(str(Path(__file__).parents[2] / "examples/linked_accounts/app.py"))["login"]
    login.__globals__.update(sql=account.sql, PROVIDER=url)
    return login


@pytest.fixture
def start(monkeypatch):
    """A function that returns a new account, and the hook that logs in to it."""
    for name, value in {"DATABASE_URL": "", "PROVIDER_URL": "", "PYDRM_CLUSTER": "docs", "PYDRM_NODE": "a"}.items():
        monkeypatch.setenv(name, value)

    async def start(cluster):
        account = Account(cluster.cleanups.enter_context(contextlib.closing(sqlite3.connect(":memory:"))))
        return account, example(account, f"http://{await cluster.serve_http(account.respond)}")

    return start


async def log_in(hook):
    connect = SimpleNamespace(resource={"account": 1}, rejected=True, headers={}, hold=Mock())
    await hook(connect)
    assert connect.headers == {"Authorization": "Bearer access"}
    return connect


async def fail_to_save(account, hook, fault):
    account.fault = fault
    with pytest.raises(ConnectionResetError):
        await log_in(hook)
    account.fault = None


@pytest.mark.parametrize(("replaces", "grant"), [(True, {}), (False, {}), (False, {"refresh_token": None})])
@with_cluster
async def test_valid_token_is_stored_after_each_login(cluster, start, replaces, grant):
    account, hook = await start(cluster)
    account.replaces, account.grant = replaces, {"expires_in": 3600, **grant}

    for _ in range(3):
        await log_in(hook)
        assert await account.load() == account.valid


@pytest.mark.parametrize(("grant", "hours"), [({"expires_in": "7200"}, 2), ({"expires_in": None}, 1), ({}, 1)])
@with_cluster
async def test_lifetime_may_be_a_string_or_missing(cluster, start, grant, hours):
    account, hook = await start(cluster)
    account.grant = grant

    assert round((await log_in(hook)).max_age / 3600) == hours


@pytest.mark.parametrize("replaces_again", [True, False])
@pytest.mark.parametrize("faults", [("before", "before"), ("before", "after"), ("after", "before")])
@with_cluster
async def test_link_survives_failed_saves(cluster, start, faults, replaces_again):
    account, hook = await start(cluster)
    for fault in faults:
        await fail_to_save(account, hook, fault)
    account.replaces = replaces_again

    await log_in(hook)

    assert await account.load() == account.valid


@with_cluster
async def test_new_link_takes_precedence_over_an_unsaved_token(cluster, start):
    account, hook = await start(cluster)
    await fail_to_save(account, hook, "before")
    account.valid = "relinked"
    await account.save(1, "relinked")

    await log_in(hook)

    assert await account.load() == "relinked-next"
