"""`resume` on one node, while a connection on another logs in."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Permanent, Resource, Websocket
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


class Account:
    """A websocket whose login takes a second, and fails permanently unless the saved token is the valid one."""

    def __init__(self):
        self.saved = self.valid = "old"
        self.logins = []

    async def open(self, cluster):
        _, drm = await cluster.start_pair(lambda drm: drm.on_connect("login")(self._login))
        self.url = f"ws://{await cluster.serve_http(self._accept)}/"
        await drm.add(Websocket("r", url=self.url, on_connect="login"))
        await asyncio.sleep(70)
        self.logins.clear()
        return drm

    async def revoke(self):
        self.valid = "new"
        await self._connection.close(code=4001)

    async def _login(self, connect):
        self.logins.append(token := self.saved)
        await asyncio.sleep(1)
        if token != self.valid:
            raise Permanent("revoked")

    async def _accept(self, request):
        connection = self._connection = web.WebSocketResponse()
        await connection.prepare(request)
        await connection.receive()
        return connection


@pytest.mark.parametrize("after_s", [0.001, 0.5])  # at first, the cluster still shows it as open
@with_cluster
async def test_resume_outlasts_a_login_with_the_old_token(cluster, after_s):
    drm = await (account := Account()).open(cluster)
    await account.revoke()
    await asyncio.sleep(after_s)

    account.saved = "new"
    await drm.resume("r")
    await asyncio.sleep(10)

    assert (account.logins, drm.resources()[0]["state"]) == (["old", "new"], "open")


@with_cluster
async def test_resume_of_an_open_or_failed_connection_adds_no_other_login(cluster):
    drm = await (account := Account()).open(cluster)
    counts = []
    for action in (lambda: drm.resume("r"), account.revoke, lambda: drm.resume("r")):
        await action()
        await asyncio.sleep(10)
        counts.append(len(account.logins))

    assert counts == [0, 1, 2]


@pytest.mark.parametrize("calls", [1, 20])
@with_cluster
async def test_calls_during_every_login_cause_only_one_more_rejection(cluster, calls):
    logins = []

    async def account(hold):
        logins.append(hold.token)
        await asyncio.sleep(1)
        for _ in range(calls):
            await drm.resume("r")
        await asyncio.sleep(1)
        raise Permanent("revoked")

    _, drm = await cluster.start_pair(lambda drm: drm.handler(account))
    await drm.add(Resource("r", kind="account"))
    await asyncio.sleep(30)

    assert (len(logins), drm.resource("r")["state"]) == (2, "failed")


@with_cluster
async def test_resume_reaches_the_login_of_a_next_holder(cluster):
    drm = await (account := Account()).open(cluster)
    account.valid = "new"
    await drm.add(Websocket("r", url=f"{account.url}v2", on_connect="login", overlap=True))
    await asyncio.sleep(0.5)

    account.saved = "new"
    await drm.resume("r")
    await asyncio.sleep(10)

    assert account.logins == ["old", "new"]
