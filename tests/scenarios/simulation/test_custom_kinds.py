"""Senders, reconnectors and slow or failing handlers of custom kinds, on simulated nodes."""

import asyncio
from collections import Counter

import pytest

from pydrm import ConfigurationError, Delivered, DrmError, Reconnect, Resource, ResourceManager, Unavailable
from pydrm.agent.outages import CONFIRM_S, INTERVAL_S, SPREAD_S
from pydrm.agent.relay import relay
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS


def running(handler, *resources, nodes=3, settings=None, **options):
    """Return a cluster with *resources*, each an id or a `Resource`, whose kind "sdk" is *handler*."""
    cluster = SimulatedCluster(
        1,
        nodes=nodes,
        even_after=3600,
        settings=settings,
        set_up=lambda drm, host: drm.handler("sdk", handler, **options),
    )
    CLUSTERS.append(cluster)
    cluster.run(2.0)
    for one in resources:
        cluster.add(Resource(one, kind="sdk") if isinstance(one, str) else one, via="a")
    cluster.run(1.0)
    return cluster


def all_on_b(handler, *ids, **options):
    cluster = running(handler, nodes=2, **options)
    cluster.cordon("a", via="a")
    for id in ids:
        cluster.run(0.02)
        cluster.add(Resource(id, kind="sdk"), via="a")
    cluster.run(1.0)
    assert [one["holder"] for one in cluster.nodes["a"].manager.resources()] == ["b"] * len(ids)
    return cluster


def call(cluster, name, function):
    """Run `await function(drm)` on a node. Return a list that receives the result or the exception."""
    node, outcome = cluster.nodes[name], []

    async def work():
        try:
            outcome.append(await function(node.manager))
        except DrmError as error:
            outcome.append(error)

    node.host.app.call_soon(lambda: node.host.app.create_task(work()))
    return outcome


def row(cluster, id):
    return next(one for one in cluster.nodes["a"].manager.resources() if one["id"] == id)


def other_node(cluster, id):
    return next(name for name in cluster.nodes if name != row(cluster, id)["holder"])


def states(cluster):
    return Counter(one["state"] for one in cluster.nodes["a"].manager.resources())


def slow_sender(events):
    async def handler(hold):
        async def order(data):
            try:
                await asyncio.sleep(float(data))
            except asyncio.CancelledError:
                await asyncio.sleep(0.05)
                events.append("cancelled")
                raise
            events.append("sent")
            return "done"

        hold.on_send(order)
        events.append("opened")
        hold.ready()
        await asyncio.Event().wait()

    return handler


@pytest.mark.parametrize("is_local", [False, True], ids=["remote", "local"])
@pytest.mark.parametrize(("takes_s", "event"), [(3, "sent"), (500, "cancelled")])
def test_next_holder_opens_after_the_running_sender_has_ended(is_local, takes_s, event):
    events = []
    cluster = running(slow_sender(events), "r")
    other = other_node(cluster, "r")
    caller = row(cluster, "r")["holder"] if is_local else other
    outcome = call(cluster, caller, lambda drm: drm.send("r", str(takes_s), timeout=600))
    cluster.run(0.1)

    cluster.move("r", other, via=other)
    cluster.run(25 if event == "cancelled" else 5)

    assert events == ["opened", event, "opened"]
    assert outcome[0].reply == "done" if event == "sent" else isinstance(outcome[0], Unavailable)


def test_sender_is_cancelled_when_the_lease_is_lost():
    events = []
    cluster = running(slow_sender(events), "r", guarded=True)
    holder = row(cluster, "r")["holder"]
    call(cluster, holder, lambda drm: drm.send("r", "8"))
    cluster.run(0.1)

    for name in cluster.nodes.keys() - {holder}:
        cluster.cut(holder, name)
        cluster.cut(name, holder)
    cluster.run(10)

    assert events == ["opened", "cancelled", "opened"]


def test_send_during_a_restart_waits_for_the_next_run():
    events = []
    cluster = running(slow_sender(events), "r")
    other = other_node(cluster, "r")
    first = call(cluster, other, lambda drm: drm.send("r", "2"))
    cluster.run(0.1)
    call(cluster, other, lambda drm: drm.reconnect("r"))
    cluster.run(0.5)

    second = call(cluster, other, lambda drm: drm.send("r", "0"))
    cluster.run(5)

    assert events == ["opened", "sent", "opened", "sent"]
    assert [first[0].reply, second[0].reply] == ["done", "done"]


def test_silent_resource_leaves_room_for_sends_to_another():
    cluster = all_on_b(slow_sender([]), "silent", "healthy", guarded=True)

    flood = [call(cluster, "a", lambda drm: drm.send("silent", "99", timeout=3)) for _ in range(600)]
    cluster.run(1)
    healthy = call(cluster, "a", lambda drm: drm.send("healthy", "0", timeout=1))
    cluster.run(3)

    assert isinstance(healthy[0], Delivered)
    assert Counter(error.unsent for [error] in flood) == {False: 256, True: 344}


@pytest.mark.plants_bug
def test_bug_in_a_relayed_request_stops_no_node(monkeypatch):
    cluster = running(slow_sender([]), "r")
    monkeypatch.setattr(relay, "reconnect", lambda agent, order: 1 / 0)
    before = row(cluster, "r")["token"]

    outcome = call(cluster, other_node(cluster, "r"), lambda drm: drm.reconnect("r"))
    cluster.run(5)

    assert isinstance(outcome[0], Unavailable) and "ZeroDivisionError" in str(outcome[0])
    assert (row(cluster, "r")["state"], row(cluster, "r")["token"]) == ("open", before)


@pytest.mark.parametrize("reconnector", ["none", "plain", "async", "raises"])
def test_reconnect_from_another_node_opens_a_new_connection_under_the_same_token(reconnector):
    events = []

    async def handler(hold):
        asked = asyncio.Event()

        async def ask(why):
            asked.set()

        functions = {"plain": lambda why: asked.set(), "async": ask, "raises": lambda why: 1 / 0}
        if reconnector in functions:
            hold.on_reconnect(functions[reconnector])
        events.append(("opened", hold.token))
        hold.ready()
        try:
            await asked.wait()
        except asyncio.CancelledError:
            events.append(("cancelled", hold.token))
            raise
        raise Reconnect("asked")

    cluster = running(handler, "r")
    token = row(cluster, "r")["token"]

    outcome = call(cluster, other_node(cluster, "r"), lambda drm: drm.reconnect("r"))
    cluster.run(3)

    cancelled = [("cancelled", token)] if reconnector in ("none", "raises") else []
    assert (outcome, events) == ([None], [("opened", token), *cancelled, ("opened", token)])


def reads_password(database, logins):
    async def handler(hold):
        password = database["password"]
        await asyncio.sleep(1)
        logins.append(password)
        hold.ready()
        await asyncio.Event().wait()

    return handler


def test_reconnect_is_not_merged_into_a_request_that_the_holder_has_served():
    database, logins = {"password": 0}, []
    cluster = running(reads_password(database, logins), "r")
    cluster.run(1)

    async def save_twice(drm):
        first = asyncio.create_task(drm.reconnect("r"))
        while cluster.nodes[holder].manager._node.agent.handle("r", token).works:
            await asyncio.sleep(0.00001)
        assert not first.done()
        database["password"] = 2
        await drm.reconnect("r")

    holder, token = row(cluster, "r")["holder"], row(cluster, "r")["token"]
    outcome = call(cluster, other_node(cluster, "r"), save_twice)
    cluster.run(10)

    assert (outcome, logins[-1]) == ([None], 2)


def test_reconnect_reaches_the_next_holder_of_an_overlapping_move():
    database, logins = {"password": "old"}, []
    cluster = running(reads_password(database, logins), Resource("r", kind="sdk", overlap=True))
    cluster.run(1)
    other = other_node(cluster, "r")
    cluster.move("r", other, via=other)
    cluster.run(0.5)

    database["password"] = "new"
    call(cluster, other, lambda drm: drm.reconnect("r"))
    cluster.run(10)

    assert (row(cluster, "r")["holder"], logins[-1]) == (other, "new")


def slow_to_close(events, close_s):
    """Return a handler that needs *close_s* to close a resource whose id begins with "slow", even if cancelled."""

    async def handler(hold):
        events.append(f"{hold.resource.id} opened")
        hold.ready()
        try:
            await asyncio.Event().wait()
        finally:
            closing = asyncio.ensure_future(asyncio.sleep(close_s if hold.resource.id.startswith("slow") else 0))
            while not closing.done():
                try:
                    await asyncio.shield(closing)
                except asyncio.CancelledError:
                    events.append(f"{hold.resource.id} interrupted")
            events.append(f"{hold.resource.id} closed")

    return handler


@pytest.mark.parametrize("close_timeout", [None, 30])
def test_handler_has_its_own_close_timeout(close_timeout):
    events = []
    cluster = running(slow_to_close(events, 25), "slow", close_timeout=close_timeout)

    cluster.move("slow", other_node(cluster, "slow"), via="a")
    cluster.run(27)

    interrupted = [] if close_timeout else ["slow interrupted"]
    assert events == ["slow opened", *interrupted, "slow closed", "slow opened"]


def test_slow_resources_do_not_hold_up_the_handover_of_another():
    events, slow = [], [f"slow-{number}" for number in range(70)]
    cluster = all_on_b(slow_to_close(events, 18), *slow, "zippy", close_timeout=60)
    events.clear()

    call(cluster, "b", lambda drm: drm.stop())
    cluster.run(10)

    assert events == ["zippy closed", "zippy opened"]


def test_last_node_waits_for_a_slow_handler_within_drain_timeout():
    events = []
    cluster = running(slow_to_close(events, 12), "slow", nodes=1)

    call(cluster, "a", lambda drm: drm.stop())
    cluster.run(14)

    assert events == ["slow opened", "slow interrupted", "slow closed"]
    assert not cluster.nodes["a"].host.alive


@pytest.mark.parametrize(("on_unfenced", "survives"), [(None, False), ("token", True)])
def test_handler_has_its_own_on_unfenced(on_unfenced, survives):
    cluster = running(slow_to_close([], 8), "slow", on_unfenced=on_unfenced)
    holder = row(cluster, "slow")["holder"]

    for name in cluster.nodes.keys() - {holder}:
        cluster.cut(holder, name)
        cluster.cut(name, holder)
    host = cluster.nodes[holder].host
    cluster.run(4)

    assert host.alive is survives


@pytest.mark.parametrize(
    "options", [{"on_unfenced": "ignore"}, {"close_timeout": 0}, {"close_timeout": "5"}, {"close_timeout": True}]
)
def test_invalid_handler_option_is_rejected(options):
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        ResourceManager(cluster="test", node="a").handler("sdk", **options)


class Database:
    """Handlers that load their credentials from the app's database. The server of "broken" always refuses."""

    def __init__(self):
        self.is_up = True
        self.attempts = Counter()
        self.drop = False

    async def handler(self, hold):
        self.attempts[hold.resource.id] += 1
        if not self.is_up or hold.resource.id == "broken":
            raise ConnectionRefusedError
        hold.ready()
        while not self.drop:
            await asyncio.sleep(1)
        self.drop = False
        raise ConnectionResetError


@pytest.mark.parametrize(("give_up_after", "nodes", "state"), [(2, 3, "quarantined"), (0, 1, "retrying")])
def test_resources_reopen_soon_after_the_first_when_the_apps_database_returns(give_up_after, nodes, state):
    database = Database()
    database.is_up = False
    links = [Resource(f"link-{number}", kind="sdk", give_up_after=give_up_after) for number in range(30)]
    cluster = running(database.handler, *links, nodes=nodes, settings={"quarantine": 3600})
    cluster.run(60)
    assert states(cluster) == {state: 30}

    database.is_up = True
    call(cluster, "a", lambda drm: drm.reconnect("link-0"))
    cluster.run(CONFIRM_S + SPREAD_S + 1)

    assert states(cluster) == {"open": 30}


def test_regular_drops_of_one_connection_do_not_end_the_quarantine_of_another():
    database = Database()
    broken = Resource("broken", kind="sdk", give_up_after=2)
    cluster = running(database.handler, "link", broken, nodes=1, settings={"quarantine": 3600})
    cluster.run(10)
    attempts = database.attempts["broken"]

    for _ in range(3):
        database.drop = True
        cluster.run(INTERVAL_S / 2)

    assert database.attempts == {"link": 4, "broken": attempts}
