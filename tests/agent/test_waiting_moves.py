"""
Which moves wait at a rate limit, and which are exempt.

`tests/scenarios/rate_limits` has the scenarios with a provider.
"""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from pydrm import Resource
from pydrm.agent.budgets.limiter import Limiter
from pydrm.agent.budgets.shares import Shares
from pydrm.agent.handles.table import HandleTable
from pydrm.agent.waiting_moves import WaitingMoves
from pydrm.core.codec import definition_of
from pydrm.core.commands.handles import HandleRef, HandleReport, Postpone, Report
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.protocol_history import Since
from pydrm.core.state.records.assignments import Condition, Phase
from tests.agent.agent_cluster import LoopClock, local_node
from tests.agent.scripted import in_virtual_time
from tests.core.build import add, numbered, remove
from tests.core.timed_cluster import timed_cluster

HOST = "api.example.com"
MANY_FAILED = 4


class Move:
    """An open websocket of the group "g" has begun to leave node a, whose `WaitingMoves` is under test."""

    def __init__(self, protocol=PROTOCOL):
        self.machine = machine = timed_cluster(3, protocol=protocol)
        self.state = machine.state
        self.proposed = []
        machine.do(add(*numbered(3), group="g"))
        [self.id] = [id for id, node in machine.held().items() if node == "a"]
        self.handle = SimpleNamespace(key=(self.id, 0), token=machine.token(self.id))
        machine.do(Report("a", 1, (HandleReport(self.id, 0, self.handle.token, Condition.OPEN),)))
        machine.drain("a")
        node = local_node(self, LoopClock())
        self.limiter = Limiter(node, Shares("a"), on_wait=lambda token: False, on_resume=lambda token: None)
        self.limiter.gate(self.handle.key, self.handle.token, "g", 0, HOST)
        handles = HandleTable({self.handle.key: (self.handle,)})
        self.moves = WaitingMoves(node, handles, self.limiter, lambda keys: None)

    async def propose(self, command, *, timeout):
        self.proposed.append(command)
        return self.machine.do(command)

    def waiting(self, kind="websocket", **fields):
        """Postpone the move, and return its assignment and a record with the given definition."""
        self.machine.do(Postpone("a", 1, (HandleRef(self.id, 0, self.handle.token),)))
        definition = definition_of(Resource(self.id, kind=kind, **fields))
        return self.machine.assignment(self.id), replace(self.machine.record(self.id), definition=definition)

    def is_arrival(self, assignment, record):
        return self.moves.is_arrival(assignment, record, assignment.target.token, HOST)

    async def stop(self, for_s):
        """Begin a stop whose connections are due after 17 s, and those with `apart` after 19 s."""
        self.stopping = asyncio.create_task(self.moves.stop_by(LoopClock().now() + 19, close_timeout_s=2))
        await asyncio.sleep(for_s)


@pytest.mark.parametrize(
    ("failed", "cooldown", "stays"),
    [(MANY_FAILED - 1, "other.example.com", False), (MANY_FAILED, "", True), (0, HOST, True)],
)
@in_virtual_time
async def test_postponing_needs_a_sign_of_a_limit(failed, cooldown, stays):
    move = Move()
    if cooldown:
        move.machine.start_cooldown(cooldown, 5000)

    assert move.moves.postpone(move.handle, failed) == stays


@in_virtual_time
async def test_connection_stays_open_while_its_postponement_is_pending():
    move = Move()
    move.moves.postpone(move.handle, MANY_FAILED)

    assert move.moves.postpone(move.handle, 0)
    move.moves.gone(move.handle)
    assert not move.moves.postpone(move.handle, 0)


@pytest.mark.parametrize(("stopping_s", "stays"), [(16, True), (18, False)])
@in_virtual_time
async def test_stop_postpones_nothing_once_its_connections_are_due(stopping_s, stays):
    move = Move()
    await move.stop(stopping_s)

    assert move.moves.postpone(move.handle, MANY_FAILED) == stays


@in_virtual_time
async def test_older_protocol_postpones_nothing():
    move = Move(Since.POSTPONE_MOVES - 1)

    assert not move.moves.postpone(move.handle, MANY_FAILED)


@in_virtual_time
async def test_removal_is_not_postponed():
    move = Move()
    move.machine.do(remove(move.id))

    assert not move.moves.postpone(move.handle, MANY_FAILED)


@in_virtual_time
async def test_move_without_a_next_holder_is_postponed_only_once():
    move = Move()
    running = asyncio.create_task(move.moves.run())
    move.machine.expire("b")
    move.machine.expire("c")

    assert move.moves.postpone(move.handle, MANY_FAILED)
    await asyncio.sleep(1)

    assert not move.moves.postpone(move.handle, MANY_FAILED)
    assert len(move.proposed) == 1
    running.cancel()


@pytest.mark.parametrize(
    ("fields", "limits", "waits"),
    [
        ({}, {}, True),
        ({"overlap": True}, {}, False),
        ({"kind": "http_poll"}, {}, False),
        ({}, {"connects_per_s": 1}, False),
        ({}, {"sessions_per_day": 100}, False),
        ({}, {"connections": 100}, True),
    ],
)
@in_virtual_time
async def test_overlap_polls_and_pacing_budgets_are_exempt(fields, limits, waits):
    move = Move()
    assignment, record = move.waiting(**fields)
    move.machine.limit("g", **limits)
    await move.stop(18)

    assert move.is_arrival(assignment, record) == waits
    assert move.moves.must_release(assignment, record) == waits


@pytest.mark.parametrize(
    "change",
    [
        lambda one: replace(one, phase=Phase.RELEASING),
        lambda one: replace(one, target=replace(one.target, node="a")),
        lambda one: replace(one, holder=replace(one.holder, condition=Condition.RETRYING)),
        lambda one: replace(one, previous=one.target.node),
    ],
    ids=["closing", "same node", "failing", "manual"],
)
@in_virtual_time
async def test_only_an_automatic_move_of_a_working_connection_is_an_arrival(change):
    move = Move()
    assignment, record = move.waiting()

    assert not move.is_arrival(change(assignment), record)


@in_virtual_time
async def test_holder_that_reopens_is_no_arrival():
    move = Move()

    assert not move.moves.is_arrival(*move.waiting(), move.handle.token, HOST)


@in_virtual_time
async def test_resource_in_its_own_cooldown_is_no_arrival():
    move = Move()
    assignment, record = move.waiting()

    move.machine.start_cooldown(f"another@{HOST}", 5000)
    assert move.is_arrival(assignment, record)
    move.machine.start_cooldown(f"{move.id}@{HOST}", 5000)
    assert not move.is_arrival(assignment, record)


@in_virtual_time
async def test_move_with_a_limit_per_node_is_only_an_arrival_during_a_cooldown():
    move = Move()
    assignment, record = move.waiting()

    move.machine.limit("g", connections_per_node=10)
    assert not move.is_arrival(assignment, record)
    move.machine.start_cooldown("g", 5000)
    assert move.is_arrival(assignment, record)


@pytest.mark.parametrize(("fields", "due_s"), [({}, 17), ({"apart": "pair"}, 19)])
@in_virtual_time
async def test_stop_ends_its_own_waits_as_late_as_possible(fields, due_s):
    move = Move()
    assignment, record = move.waiting(**fields)

    await move.stop(due_s - 0.5)
    assert not move.moves.must_release(assignment, record)
    await asyncio.sleep(1)
    assert move.moves.must_release(assignment, record)


@in_virtual_time
async def test_stop_gives_back_incoming_moves_at_once():
    move = Move()
    outgoing, record = move.waiting()
    incoming = replace(outgoing, holder=outgoing.target, target=outgoing.holder)

    assert not move.moves.must_release(incoming, record)
    await move.stop(0.1)
    assert move.moves.must_release(incoming, record)
