"""When a gate lets a handle connect or send a request: the rules of `Limiter` and of its queues, in virtual time."""

from __future__ import annotations

import asyncio
from itertools import count, pairwise

import pytest

from pydrm.agent.budgets.limiter import Gate
from pydrm.agent.budgets.pace import PROBE_S
from tests.agent.agent_cluster import AgentCluster
from tests.agent.scripted import API, in_virtual_time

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
