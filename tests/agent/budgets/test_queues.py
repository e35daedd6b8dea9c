"""When a gate lets a handle connect or send a request: the rules of `Limiter` and of its queues, in virtual time."""

import asyncio
from collections import Counter
from itertools import count, pairwise

import pytest
from msgspec.structs import replace

from pydrm.agent.budgets.limiter import Gate, Limiter
from pydrm.agent.budgets.pace import PROBE_S
from pydrm.agent.budgets.shares import Shares
from pydrm.core.commands.budgets import HoldBack, ReturnPermits, TakePermits
from pydrm.core.protocol_history import Since
from pydrm.errors import Temporary
from tests.agent.agent_cluster import Actor, AgentCluster, LoopClock, local_node, until
from tests.agent.scripted import API, in_virtual_time
from tests.core.build import cluster

pytestmark = pytest.mark.pure


class Node:
    """
    An agent's limiter, with gates that belong to no handle. Times are in seconds since its start.

    Attributes:
        entered: When each resource was allowed to connect.
        ready: The resources that have reported that they only wait for their previous holder.
    """

    def __init__(self) -> None:
        self.cluster = AgentCluster()
        self.limiter = self.cluster.add_node("a").agent.limiter
        self.entered: dict[str, float] = {}
        self.ready: list[str] = []
        self._began = asyncio.get_running_loop().time()
        self._tokens = count(1000)
        self._tasks = [self.cluster.lead(0.1)]

    def now(self) -> float:
        return asyncio.get_running_loop().time() - self._began

    def gate(self, id: str, group: str = API, **options: bool) -> Gate:
        return self.limiter.gate((id, 0), next(self._tokens), group, None, API, **options)

    def gate_at_another_port(self, id: str, **options: bool) -> Gate:
        """Return a gate that shares the host's budget and its cooldowns, but not its pace."""
        return self.limiter.gate((id, 0), next(self._tokens), API, None, f"{API}:8443", **options)

    def moving(self, id: str, **options: bool) -> Gate:
        gate = self.gate(id, **options)
        gate.follow(overlaps=False)
        return gate

    async def open_resource(self, **limits: float) -> None:
        """Set the host's budget, and open a real resource that counts towards it."""
        self.cluster.limit(API, **limits)
        self.cluster.add("open", group=API)
        await until(lambda: self.cluster.is_open("open"))

    def keep_permits(self, *ids: str) -> None:
        self.limiter.permits.has_permit = lambda key, token, group: key[0] in ids

    async def enter(self, gate: Gate) -> None:
        await gate.enter(lambda reason: None, on_ready=lambda: self.ready.append(gate.key[0]))
        self.entered[gate.key[0]] = self.now()

    def queue(self, *gates: Gate) -> None:
        self._tasks += [asyncio.create_task(self.enter(gate)) for gate in gates]

    async def request(self, gate: Gate) -> float:
        await gate.may_request()
        return self.now()

    def reply_to_permit_requests(self, *replies: bool | None) -> list[int]:
        """Grant, refuse or lose each request, and repeat the last reply. Return the list of the requesting tokens."""
        requested = []

        async def take_permits(takes):
            reply = replies[min(len(requested), len(replies) - 1)]
            requested.extend(take.token for take in takes)
            await asyncio.sleep(0.01)
            return None if reply is None else {take.token for take in takes if reply}

        self.limiter.permits.take_permits = take_permits
        return requested


async def running_node() -> Node:
    node = Node()
    await asyncio.sleep(0.001)
    return node


# --- connecting ------------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_connections_that_arrive_after_a_cooldown_still_follow_its_pace():
    node = await running_node()
    node.gate("limited").start_cooldown(1.0, "429")
    await asyncio.sleep(2)

    node.queue(*(node.gate(f"r{number}") for number in range(20)))
    await asyncio.sleep(0.4)

    assert len(node.entered) == 1


@in_virtual_time
async def test_rejected_connection_lowers_the_pace_instead_of_starting_another_cooldown():
    node = await running_node()
    node.gate("limited").start_cooldown(1.0, "429")
    for number in range(5):
        await node.enter(gate := node.gate(f"r{number}"))
        gate.succeeded()
    await node.enter(gate := node.gate("rejected"))

    gate.start_cooldown(None, "429")

    assert not gate.in_cooldown


@in_virtual_time
async def test_connection_after_the_probe_is_chosen_only_once_the_probe_has_had_time_to_fail():
    node = await running_node()
    node.gate("limited").start_cooldown(1.0, "429")
    node.queue(node.gate("ordinary"))
    node.queue(node.gate("second"))
    while not node.entered:
        await asyncio.sleep(0.01)
    await asyncio.sleep(PROBE_S / 2)

    node.queue(node.limiter.gate(("urgent", 0), 1, API, 9, API))
    await asyncio.sleep(5)

    assert list(node.entered) == ["ordinary", "urgent", "second"]


@in_virtual_time
async def test_new_poll_gets_a_head_start_over_a_rejected_connection():
    node = await running_node()
    rejected = node.gate("rejected")
    rejected.start_cooldown(1.0, "429")

    node.queue(rejected, node.gate("poll", only_requests=True))
    await asyncio.sleep(5)

    assert node.entered["rejected"] - node.entered["poll"] >= 0.49


@in_virtual_time
async def test_rate_applies_to_connections_that_never_wait_together():
    node = await running_node()
    node.cluster.limit(API, connects_per_s=0.2)

    for number in range(4):
        await node.enter(node.gate(f"r{number}"))

    assert node.now() > 10


@in_virtual_time
async def test_connection_in_its_groups_queue_does_not_connect_during_a_new_cooldown_of_its_host():
    node = await running_node()
    node.cluster.limit("g", connects_per_s=0.2)
    await node.enter(node.gate("first", "g", names_group=True))
    node.queue(node.gate("waiting", "g", names_group=True))
    await asyncio.sleep(1)

    node.gate("limited").start_cooldown(30.0, "429")
    await asyncio.sleep(40)

    assert node.entered["waiting"] > 31


@in_virtual_time
async def test_connection_that_waits_for_its_host_does_not_connect_during_a_new_cooldown_of_its_own():
    node = await running_node()
    node.gate("limited").start_cooldown(10.0, "429")
    node.queue(waiting := node.gate("waiting", "", has_credentials=True))
    await asyncio.sleep(5)

    waiting.start_cooldown(30.0, "429")
    await asyncio.sleep(40)

    assert node.entered["waiting"] > 35


@in_virtual_time
async def test_connection_gives_its_permit_back_while_it_waits_for_its_host():
    node = await running_node()
    node.gate("limited").start_cooldown(10.0, "429")

    node.queue(waiting := node.gate("waiting", "g", names_group=True))
    await asyncio.sleep(5)

    assert waiting.returns_permit


@pytest.mark.parametrize("first_reply", [False, None], ids=["refused", "lost"])
@in_virtual_time
async def test_connection_without_a_permit_stays_in_the_queue_and_asks_again(first_reply):
    node = await running_node()
    node.cluster.limit(API, connections=5)
    requested = node.reply_to_permit_requests(first_reply, True)

    node.queue(node.gate("r"))
    await asyncio.sleep(5)

    assert (len(requested), list(node.entered)) == (2, ["r"])


@pytest.mark.parametrize(("sessions_per_day", "requests"), [(0, 0), (100, 1)])
@in_virtual_time
async def test_connection_that_has_kept_its_permit_still_uses_up_a_session(sessions_per_day, requests):
    node = await running_node()
    node.cluster.limit(API, connections=5, sessions_per_day=sessions_per_day)
    node.limiter.permits.has_permit = lambda *_: True
    requested = node.reply_to_permit_requests(True)

    await node.enter(node.gate("r"))

    assert len(requested) == requests


@in_virtual_time
async def test_rejected_connection_goes_after_those_that_may_be_healthy():
    node = await running_node()
    rejected = node.gate("rejected")
    rejected.start_cooldown(1.0, "429")

    node.queue(rejected, node.gate("healthy"))
    await asyncio.sleep(4)

    assert list(node.entered) == ["healthy", "rejected"]


@in_virtual_time
async def test_polls_and_other_ports_do_not_queue_behind_the_connections_that_follow_a_pace():
    node = await running_node()
    node.gate("limited").start_cooldown(1.0, "429")
    node.queue(*(node.gate(f"r{number}") for number in range(5)))
    await until(lambda: bool(node.entered))

    node.queue(node.gate("poll", only_requests=True), node.gate_at_another_port("port"))
    await asyncio.sleep(3)

    assert list(node.entered)[:4] == ["r0", "poll", "port", "r1"]


@pytest.mark.parametrize("is_rejected", [False, True])
@in_virtual_time
async def test_polls_that_have_waited_for_a_cooldown_start_together(is_rejected):
    """Their requests follow the pace. Waiting for it twice would halve the rate."""
    node = await running_node()
    polls = [node.gate(f"r{number}", only_requests=True) for number in range(5)]
    for gate in polls if is_rejected else [node.gate("limited")]:
        gate.start_cooldown(1.0, "429")

    node.queue(*polls)
    await until(lambda: bool(node.entered))
    await asyncio.sleep(0.4)

    assert len(node.entered) == 5


@in_virtual_time
async def test_connections_without_a_rate_are_admitted_in_batches():
    node = await running_node()
    node.cluster.limit(API, requests_per_s=1)

    node.queue(*(node.gate(f"r{number}") for number in range(130)))
    await asyncio.sleep(1)

    assert list(Counter(node.entered.values()).values()) == [64, 64, 2]


@in_virtual_time
async def test_first_connection_under_a_low_rate_waits_for_a_random_part_of_half_a_second():
    """Each node has a full token bucket after a failover, so they would otherwise connect together."""
    node = await running_node()
    groups = [f"g{number}" for number in range(10)]
    for group in groups:
        node.cluster.limit(group, connects_per_s=1)

    node.queue(*(node.gate(group, group, names_group=True) for group in groups))
    await asyncio.sleep(0.5)

    assert len(node.entered) == 10
    assert max(node.entered.values()) - min(node.entered.values()) > 0.2


@pytest.mark.parametrize("per_s", [10, 100])
@in_virtual_time
async def test_waiting_connections_use_the_whole_rate(per_s):
    node = await running_node()
    node.cluster.limit(API, connects_per_s=per_s)
    await asyncio.sleep(3)

    node.queue(*(node.gate(f"r{number}") for number in range(21)))
    await asyncio.sleep(3)

    assert node.entered["r20"] - node.entered["r0"] == pytest.approx(20 / per_s, rel=0.01)


@in_virtual_time
async def test_change_of_a_budget_does_not_refill_its_rate():
    node = await running_node()
    node.cluster.limit(API, connects_per_s=0.2)
    await node.enter(node.gate("first"))
    await asyncio.sleep(1)

    node.cluster.limit(API, connects_per_s=0.2, requests_per_s=1)
    await asyncio.sleep(0.1)
    await node.enter(node.gate("second"))

    assert node.entered["second"] - node.entered["first"] > 4.9


@pytest.mark.parametrize("limits", [{}, {"requests_per_s": 1}], ids=["whole budget", "only the rate"])
@in_virtual_time
async def test_waiting_connections_go_in_order_once_their_rate_is_removed(limits):
    node = await running_node()
    node.cluster.limit(API, connects_per_s=0.01)
    node.queue(node.gate("first"), node.gate("waiting"))
    await asyncio.sleep(1)

    node.cluster.limit(API, **limits)
    node.queue(node.gate("new"))
    await asyncio.sleep(1)

    assert list(node.entered) == ["first", "waiting", "new"]


@pytest.mark.parametrize("has_cooldown", [False, True])
@in_virtual_time
async def test_queue_continues_after_a_handle_has_closed_while_it_waited_for_the_spacing(has_cooldown):
    node = await running_node()
    node.cluster.limit("g", connects_per_s=1)

    async def wait(*_):
        await asyncio.sleep(1)
        return asyncio.get_running_loop().time()

    node.limiter.spacing.wait = wait
    closed = asyncio.create_task(node.enter(node.gate("closed", "g", names_group=True)))
    node.queue(node.gate("next", "g", names_group=True))
    await asyncio.sleep(0.75)

    closed.cancel()
    if has_cooldown:
        node.gate("limited").start_cooldown(1.0, "429")
    await asyncio.sleep(6)

    assert list(node.entered) == ["next"]


@pytest.mark.parametrize("had_slot", [False, True])
@pytest.mark.parametrize("waits_for", ["budget", "previous holder"])
@in_virtual_time
async def test_handle_takes_an_opening_slot_after_its_wait_only_if_it_had_one(waits_for, had_slot):
    """Without it, all waiters would open at once. With a slot too many, a retry would delay new resources."""
    machine, resumed = cluster("a"), []
    limiter = Limiter(
        local_node(machine, LoopClock()), Shares("a"), on_wait=lambda token: had_slot, on_resume=resumed.append
    )
    running = asyncio.create_task(limiter.run())
    gate = limiter.gate(("r", 0), 1, API, None)
    if waits_for == "budget":
        machine.limit(API, connects_per_s=1)
    else:
        gate.follow(overlaps=False)
    await asyncio.sleep(0)

    await gate.enter(lambda reason: None, on_ready=lambda: asyncio.get_running_loop().call_soon(gate.is_holder))

    assert resumed == ([1] if had_slot else [])
    running.cancel()


# --- permits ---------------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_no_permit_is_requested_during_a_cooldown():
    """Its session would be used up, even if the resource moved before it could connect."""
    node = await running_node()
    node.cluster.limit(API, sessions_per_day=100)
    requested = node.reply_to_permit_requests(True)
    node.gate("limited").start_cooldown(10.0, "429")

    node.queue(node.gate("r"))
    await asyncio.sleep(2)

    assert requested == []


@in_virtual_time
async def test_only_a_connection_that_has_kept_its_permit_passes_a_full_limit():
    node = await running_node()
    await node.open_resource(connections=1)
    requested = node.reply_to_permit_requests(False)
    node.keep_permits("kept")

    node.queue(node.gate("new"), node.gate("kept"))
    await asyncio.sleep(1)

    assert (list(node.entered), requested) == (["kept"], [])


@pytest.mark.parametrize(("winner", "entered"), [("r", ["r"]), ("other", [])])
@in_virtual_time
async def test_connection_whose_request_for_the_last_permit_was_unanswered_connects_if_it_got_it(winner, entered):
    node = await running_node()
    await node.open_resource(connections=2)
    requested = node.reply_to_permit_requests(None)
    node.queue(node.gate("r"))
    await until(lambda: bool(requested))

    node.cluster.limit(API, connections=1)
    node.keep_permits(winner)
    await asyncio.sleep(1)

    assert (list(node.entered), len(requested)) == (entered, 1)


@pytest.mark.parametrize("cooldown_s", [0.0, 0.8])
@in_virtual_time
async def test_quick_retry_keeps_its_permit_and_needs_no_commit(cooldown_s):
    """The third party may still count the old connection, so no other resource may take its place."""
    node = await running_node()
    actor = node.cluster.nodes["a"].actor

    async def fail_once(hold):
        if actor.runs["open"] == 1:
            hold.hold_back(cooldown_s)
            raise Temporary("closed", delay=0.1)
        await actor.keep(hold)

    actor.script = fail_once
    await node.open_resource(connections=1)

    commands = Counter(map(type, node.cluster.commands))
    assert (actor.runs["open"], commands[TakePermits], commands[ReturnPermits]) == (2, 1, 0)


@in_virtual_time
async def test_open_connection_counts_once_a_connection_limit_is_added_to_its_budget():
    node = await running_node()
    await node.open_resource(requests_per_s=1)

    node.cluster.limit(API, requests_per_s=1, connections=1)
    await asyncio.sleep(1)

    assert node.cluster.claim("open").permit == API


@in_virtual_time
async def test_on_a_full_node_only_the_connection_that_can_move_requests_a_permit():
    node = await running_node()
    await node.open_resource(connections=1)
    requested = node.reply_to_permit_requests(False)
    stuck, movable = node.gate("stuck"), node.gate("movable")
    rounds = iter([{movable.token}] * 3)
    node.limiter.permits.movable = lambda group: next(rounds, set())

    node.queue(stuck, movable)
    await asyncio.sleep(1)

    assert requested == [movable.token] * 3


# --- taking over from another holder ---------------------------------------------------------------------------------


@pytest.mark.parametrize("group", [API, "g"], ids=["host", "group"])
@in_virtual_time
async def test_next_holder_does_not_connect_during_a_cooldown_that_began_in_the_handoff(group):
    node = await running_node()
    moving = node.gate("moving", "g", names_group=True)
    moving.follow(overlaps=False)
    node.queue(moving)
    await asyncio.sleep(1)

    node.gate("limited", group, names_group=group != API).start_cooldown(30.0, "429")
    moving.is_holder()
    await asyncio.sleep(40)

    assert node.entered["moving"] > 31


@pytest.mark.parametrize("overlaps", [False, True])
@pytest.mark.parametrize("reply", [False, None, True], ids=["refused", "lost", "granted"])
@in_virtual_time
async def test_next_holder_connects_only_with_a_permit_and_asks_for_it_once(overlaps, reply):
    node = await running_node()
    node.cluster.limit(API, connections=1)
    requested = node.reply_to_permit_requests(reply)
    moving = node.gate("moving")
    moving.follow(overlaps=overlaps)
    node.queue(moving)
    await asyncio.sleep(1)
    assert bool(requested) == overlaps

    moving.is_holder()
    await asyncio.sleep(1)

    assert list(node.entered) == (["moving"] if reply else [])
    assert len(requested) == 1 or not reply


@pytest.mark.parametrize(("only_requests", "ready"), [(True, ["moving"]), (False, [])], ids=["poll", "connection"])
@in_virtual_time
async def test_cooldown_delays_the_handoff_of_a_connection_but_not_of_a_poll(only_requests, ready):
    node = await running_node()
    node.gate("limited").start_cooldown(30.0, "429")
    moving = node.gate("moving", only_requests=only_requests)
    moving.follow(overlaps=False)

    node.queue(moving)
    await asyncio.sleep(5)

    assert (node.ready, node.entered) == (ready, {})


@in_virtual_time
async def test_wide_cooldown_spares_a_moved_poll_and_a_new_webhook_but_not_a_moved_connection():
    node = await running_node()
    poll, connection = node.gate("poll", has_credentials=True, only_requests=True), node.gate("c", has_credentials=True)
    webhook = node.gate("webhook", "", is_webhook=True, only_requests=True)
    poll.follow(overlaps=False)
    connection.follow(overlaps=False)

    for id in ("x", "y", "z"):
        node.gate(id, has_credentials=True).start_cooldown(30.0, "429")

    assert (poll.in_cooldown, webhook.in_cooldown, connection.in_cooldown) == (False, False, True)


@pytest.mark.parametrize(
    ("options", "is_rejected", "holds_up"),
    [
        ({}, True, True),
        ({}, False, False),
        ({"only_requests": True}, True, False),
        ({"has_credentials": True}, True, False),
    ],
)
@in_virtual_time
async def test_only_a_connection_that_a_shared_limit_keeps_closed_holds_up_other_moves(options, is_rejected, holds_up):
    node = await running_node()
    gate = node.gate("r", **options)

    if is_rejected:
        gate.start_cooldown(30.0, "429")

    assert node.limiter.rejected_at(gate.token) == ((API, API) if holds_up else None)


@in_virtual_time
async def test_next_holder_under_a_budget_opens_once_the_previous_one_has_closed():
    node = await running_node()
    await node.open_resource(connects_per_s=100)
    node.cluster.add_node("b", Actor())
    state = node.cluster.state
    state.set_settings(replace(state.settings, protocol=Since.NEXT_HOLDER_WAITS))

    node.cluster.drain("a")

    assert node.cluster.assignment("open").target is not None
    await until(lambda: node.cluster.is_open("open", by="b"), timeout_s=10)


@in_virtual_time
async def test_handoff_may_end_after_the_next_holder_has_stopped_waiting():
    node = await running_node()
    moving = node.moving("moving")
    waiting = asyncio.create_task(node.enter(moving))
    await until(lambda: bool(node.ready))
    waiting.cancel()

    moving.is_holder()

    await node.enter(moving)
    assert list(node.entered) == ["moving"]


@in_virtual_time
async def test_next_holder_asks_again_if_its_permit_request_is_unanswered():
    node = await running_node()
    node.cluster.limit(API, connections=1)
    requested = node.reply_to_permit_requests(None, True)
    node.queue(moving := node.moving("moving"))
    await until(lambda: bool(node.ready))

    moving.is_holder()
    await asyncio.sleep(1)

    assert (len(requested), list(node.entered)) == (2, ["moving"])


@pytest.mark.parametrize(
    ("limits", "ready"), [({"connections": 1}, ["moving"]), ({"sessions_per_day": 1}, [])], ids=["permit", "session"]
)
@in_virtual_time
async def test_handoff_needs_a_session_to_be_left_but_no_free_permit(limits, ready):
    """The previous holder returns its permit. Without a session, the resource would stay closed for hours."""
    node = await running_node()
    await node.open_resource(**limits)

    node.queue(node.moving("moving"))
    await asyncio.sleep(1)

    assert node.ready == ready


@in_virtual_time
async def test_handoff_is_not_held_up_by_a_connection_whose_permit_is_refused():
    node = await running_node()
    node.cluster.limit(API, connections=5)
    node.reply_to_permit_requests(False)

    node.queue(node.gate("refused"), node.moving("moving"))
    await asyncio.sleep(1)

    assert (node.ready, node.entered) == (["moving"], {})


@in_virtual_time
async def test_moving_poll_stays_with_its_holder_while_it_waits_for_the_rate():
    node = await running_node()
    node.cluster.limit(API, connects_per_s=0.1)
    await node.enter(node.gate("first"))

    node.queue(node.moving("moving", only_requests=True))
    await asyncio.sleep(2)

    assert node.ready == []


@pytest.mark.parametrize(
    ("only_requests", "first"), [(False, ([], ["closed"])), (True, (["moving"], []))], ids=["connection", "poll"]
)
@in_virtual_time
async def test_connection_that_is_open_elsewhere_yields_to_a_closed_one_with_a_permit(only_requests, first):
    node = await running_node()
    node.cluster.limit(API, connects_per_s=0.1, connections=5)
    node.keep_permits("closed")

    node.queue(node.moving("moving", only_requests=only_requests), node.gate("closed"))
    await asyncio.sleep(1)

    assert (node.ready, list(node.entered)) == first


# --- requests --------------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_requests_keep_to_the_budget():
    node = await running_node()
    node.cluster.limit(API, requests_per_s=0.5)
    gate = node.gate("poll", only_requests=True)

    times = [await node.request(gate) for _ in range(4)]

    assert all(later - earlier > 1.9 for earlier, later in pairwise(times[1:]))


@in_virtual_time
async def test_request_that_cannot_wait_is_counted_or_refused():
    node = await running_node()
    gate = node.gate("webhook", only_requests=True)
    assert gate.take_request()
    node.cluster.limit(API, requests_per_s=0.5)
    await asyncio.sleep(10)

    assert [gate.take_request(), gate.take_request()] == [True, False]


@in_virtual_time
async def test_requests_that_wait_for_the_budget_return_to_the_pace_after_a_doubled_cooldown():
    node = await running_node()
    node.cluster.limit(API, requests_per_s=20)
    gates = [node.gate(f"r{number}", only_requests=True) for number in range(40)]
    requests = asyncio.gather(*map(node.request, gates))
    await asyncio.sleep(0.5)

    gates[0].start_cooldown(10.0, "429")
    later = sorted(at for at in await requests if at > 0.6)

    assert later[0] > 10.4
    assert later[1] - later[0] > 0.4


@in_virtual_time
async def test_first_request_of_a_stream_does_not_wait_for_the_pace_a_second_time():
    node = await running_node()
    node.gate("limited").start_cooldown(1.0, "429")
    await node.enter(stream := node.gate("stream"))

    first, second = await node.request(stream), await node.request(stream)

    assert first == node.entered["stream"] < second


@pytest.mark.parametrize("only_requests", [True, False], ids=["poll", "open connection"])
@in_virtual_time
async def test_first_request_waits_for_the_pace_unless_it_opens_the_connection(only_requests):
    node = await running_node()
    await node.enter(gate := node.gate("r", only_requests=only_requests))
    gate.record(is_open=not only_requests)
    node.gate("limited").start_cooldown(1.0, "429")
    probe_at = await node.request(node.gate("probe", only_requests=True))

    assert await node.request(gate) - probe_at > 0.4


@in_virtual_time
async def test_streams_that_meet_a_cooldown_before_their_first_request_follow_its_pace():
    node = await running_node()
    streams = [node.gate("first"), node.gate("second")]
    for stream in streams:
        await node.enter(stream)
    node.gate("limited").start_cooldown(1.0, "429")

    first, second = await asyncio.gather(*map(node.request, streams))

    assert second - first > 0.4


@in_virtual_time
async def test_requests_that_wait_for_a_pace_are_served_in_order():
    node = await running_node()
    node.gate("limited").start_cooldown(1.0, "429")
    served = []

    async def poll(id):
        gate = node.gate(id, only_requests=True)
        for _ in range(3):
            await gate.may_request()
            served.append(id)

    await asyncio.gather(*map(poll, "abc"))

    assert served == list("abcabcabc")


@in_virtual_time
async def test_request_waits_for_a_cooldown_that_is_committed_but_not_yet_reported_to_the_agent():
    node = await running_node()
    gate = node.gate("poll", "", only_requests=True)

    node.cluster.do(HoldBack("a", node.cluster.state.nodes["a"].incarnation, API, 1000, "429"))

    assert await node.request(gate) > 1


@in_virtual_time
async def test_request_to_another_port_waits_for_a_long_cooldown_of_its_group():
    node = await running_node()
    node.gate("limited").start_cooldown(5.0, "429")

    assert await node.request(node.gate_at_another_port("poll", only_requests=True)) > 5


@in_virtual_time
async def test_requests_that_wait_for_the_budget_continue_at_its_rate_after_a_short_cooldown():
    node = await running_node()
    node.cluster.limit(API, requests_per_s=10)
    await asyncio.sleep(3)
    gates = [node.gate(f"r{number}", only_requests=True) for number in range(4)]
    requests = asyncio.gather(*map(node.request, gates))
    await asyncio.sleep(0.05)

    gates[0].start_cooldown(1.0, "429")
    _, *later = await requests

    assert later[0] > 4
    assert later[2] - later[0] == pytest.approx(0.2, abs=0.01)


@in_virtual_time
async def test_waiting_request_is_sent_once_its_budget_is_removed():
    node = await running_node()
    node.cluster.limit(API, requests_per_s=0.01)
    await node.request(gate := node.gate("poll", only_requests=True))
    waiting = asyncio.create_task(node.request(gate))
    await asyncio.sleep(1)

    node.cluster.limit(API)

    assert 1 < await waiting < 2


@in_virtual_time
async def test_request_that_cannot_wait_is_not_refused_by_a_budget_for_connections():
    node = await running_node()
    node.cluster.limit(API, connections=1)
    gate = node.gate("webhook", only_requests=True)

    assert [gate.take_request(), gate.take_request()] == [True, True]


@in_virtual_time
async def test_request_that_cannot_wait_does_not_take_the_turn_of_one_that_waits_for_the_spacing():
    node = await running_node()
    node.cluster.limit(API, requests_per_s=1)
    node.limiter.spacing.wait = lambda *_: asyncio.sleep(1)
    waiting = asyncio.create_task(node.request(node.gate("poll", only_requests=True)))
    await asyncio.sleep(0.5)

    assert not node.gate("webhook", only_requests=True).take_request()
    await waiting


@in_virtual_time
async def test_connection_to_another_port_does_not_queue_behind_paced_ones():
    node = await running_node()
    node.gate("limited").start_cooldown(1.0, "429")
    await asyncio.sleep(2)
    node.queue(*(node.gate(f"r{number}") for number in range(20)))
    await asyncio.sleep(0.1)

    node.queue(node.gate_at_another_port("other"))

    await asyncio.sleep(0.5)
    assert "other" in node.entered and "r19" not in node.entered
