"""The clean-up recipe of docs/recipes.md, on three nodes in virtual time."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from aiohttp import web

from pydrm import Resource, Websocket
from pydrm.testing import SimulatedCluster
from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import blocks, imported_by


class App:
    """
    Runs the recipe, and stands in for its database and its provider.

    Attributes:
        rows: Whether each customer is marked as removed.
        rejected: The customers whose connections and cancellations fail.
        hanging: The customers whose cancellations get no response.
        closes_others: Whether the job begins with `close_others`.
    """

    def __init__(self, *ids):
        self.rows = dict.fromkeys(ids, False)
        self.subscriptions = set(ids)
        self.connected = set()
        self.cancelled_while_connected = set()
        self.rejected = set()
        self.hanging = set()
        self.closes_others = False
        self.nodes = {}
        self.url = "ws://127.0.0.1"

    async def start(self, cluster):
        self.url = f"ws://{await cluster.serve_http(self._serve)}"
        address = f"127.0.0.1:{cluster.cleanups.enter_context(Ports()).reserve()}"
        self.nodes["a"] = await cluster.start_node(self.register, "a", bind=address, peers={"a": address})
        for name in "bc":
            self.nodes[name] = await cluster.start_node(self.register, name, role="worker", peers={"a": address})
        await until(lambda: self.connected == self.rows.keys() - self.rejected)
        return self.nodes["a"]

    def register(self, drm):
        [code] = [one.code for one in blocks("python") if one.page == "docs/recipes.md" and "clean_up" in one.code]
        code = code.replace("**link", "**link, address_guard=False")  # the provider is on this machine
        code = code.replace('source("customers")', 'source("customers", poll=5)')
        if self.closes_others:
            code = code.replace("    async with", "    await close_others(id)\n    async with")
            code += "".join(one.code for one in blocks("python") if "def close_others" in one.code)
        names = (self.load_customers, self.delete_customer, self.cancel_subscription)
        page = imported_by("docs/recipes.md") | {one.__name__: one for one in names}
        exec(code, page | {"drm": drm, "on_event": drm.on_message("on_event")(AsyncMock())})

    async def load_customers(self):
        return [(id, f"{self.url}/{id}", is_removed) for id, is_removed in self.rows.items()]

    async def delete_customer(self, id):
        self.rows.pop(id, None)

    async def cancel_subscription(self, id):
        if id in {connected.partition("/")[0] for connected in self.connected}:
            self.cancelled_while_connected.add(id)
        if id in self.rejected:
            raise ConnectionRefusedError("the provider is down")
        if id in self.hanging:
            await asyncio.Future()
        self.subscriptions.discard(id)

    async def _serve(self, request):
        id = request.path.removeprefix("/")
        if id in self.rejected:
            return web.Response(status=500)
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        self.connected.add(id)
        await socket.receive()
        self.connected.discard(id)
        return socket


async def until(condition):
    async with asyncio.timeout(600):
        while not condition():
            await asyncio.sleep(0.5)


@with_cluster
async def test_only_a_removal_cancels_a_subscription_and_the_last_one_leaves_nothing_behind(cluster):
    app = App("ann", "bob", "cat")
    drm = await app.start(cluster)
    await drm.pause("ann")
    await app.nodes["b"].stop()
    await asyncio.sleep(10)
    assert app.subscriptions == {"ann", "bob", "cat"}

    app.rows = dict.fromkeys(app.rows, True)
    await until(lambda: app.subscriptions == {"ann"})
    await drm.resume("ann")
    await asyncio.sleep(15)

    assert (app.subscriptions, app.rows, app.cancelled_while_connected) == (set(), {}, set())
    assert [(row["id"], row["state"]) for row in drm.resources()] == [("customers", "open")]
    assert [record.getMessage() for record in cluster.records] == []


@with_cluster
async def test_clean_up_waits_for_the_customers_other_resources(cluster):
    """They are most of the list, so the mass-deletion guard would keep them open."""
    app = App("ann", "ann/0", "ann/1", "ann/2", "ann/3", "bob")
    app.closes_others = True
    drm = await app.start(cluster)

    app.rows = {"ann": True, "bob": False}
    await until(lambda: "ann" not in app.rows)
    await asyncio.sleep(15)

    assert (app.connected, app.cancelled_while_connected) == ({"bob"}, set())
    assert [(row["id"], row["state"]) for row in drm.resources()] == [("bob", "open"), ("customers", "open")]


@pytest.mark.parametrize("trouble", ["rejected", "hanging"])
@with_cluster
async def test_failing_clean_up_is_shown_and_retried_and_delays_no_other(cluster, trouble):
    app = App("ann", "bob")
    drm = await app.start(cluster)
    getattr(app, trouble).add("ann")

    app.rows = dict.fromkeys(app.rows, True)
    await until(lambda: drm.resource("ann")["failing_since"])
    await asyncio.sleep(30)
    assert (app.subscriptions, app.rows) == ({"ann"}, {"ann": True})

    getattr(app, trouble).clear()
    await until(lambda: not drm.get("ann"))
    assert (app.subscriptions, app.rows) == (set(), {})


@with_cluster
async def test_quarantined_customer_is_cleaned_up(cluster):
    app = App("ann", "bob")
    app.rejected.add("ann")
    drm = await app.start(cluster)
    await until(lambda: drm.resource("ann")["state"] == "quarantined")

    app.rejected.clear()
    app.rows["ann"] = True
    await until(lambda: not drm.get("ann"))

    assert app.subscriptions == {"bob"}


@with_cluster
async def test_clean_up_without_a_source_waits_for_a_connection_with_overlap(cluster):
    app = App()
    drm = await app.start(cluster)
    app.subscriptions.add("ann")
    await drm.add(Websocket("ann", url=f"{app.url}/ann", overlap=True))
    await until(lambda: app.connected)

    await drm.add(Resource("ann", kind="clean_up"))
    await until(lambda: not drm.get("ann"))

    assert (app.subscriptions, app.cancelled_while_connected) == (set(), set())


def test_clean_up_continues_after_its_holder_has_crashed():
    app = App("ann")
    app.rows["ann"] = True
    app.hanging.add("ann")
    with SimulatedCluster(seed=1, set_up=lambda drm, *_: app.register(drm)) as cluster:
        cluster.run(2)
        cluster.add(Resource("customers", kind="source.customers"), via="a")
        cluster.run(2)
        assert app.subscriptions == {"ann"}

        holder = cluster.nodes["a"].manager.resource("ann")["holder"]
        cluster.kill(holder)
        app.hanging.clear()
        cluster.run(10)

        assert (app.subscriptions, app.rows) == (set(), {})
        assert [node.manager.get("ann") for name, node in cluster.nodes.items() if name != holder] == [None, None]
