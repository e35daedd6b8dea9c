"""The agent reconciles a node's handles with the state. Tests run in virtual time."""

import asyncio
import contextlib
import gc
import logging
import weakref
from itertools import pairwise

import pytest

from pydrm.agent.agent import CLOSE_BATCH, OPEN_BATCH
from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.pacing.scheduler import FEW
from pydrm.core.commands.handles import Release, Report
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.errors import DiskFailed, Permanent, Temporary, Unavailable
from tests.agent.agent_cluster import Actor, AgentCluster, refusing, run_scenario, until
from tests.agent.scripted import in_virtual_time
from tests.core.build import numbered


def test_assigned_resource_is_opened_and_reported_open() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")

        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))

        assert node.actor.open == {"r1": [cluster.claim("r1").token]}
        assert node.agent.holds("r1")

    run_scenario(scenario)


def test_removed_resource_is_closed_before_its_release_is_proposed() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))
        open_at_release = []
        cluster.reject = lambda command: (
            isinstance(command, Release) and bool(open_at_release.append(dict(node.actor.open)))
        )

        cluster.remove("r1")
        await until(lambda: "r1" not in cluster.state.records)

        assert open_at_release == [{"r1": []}]
        assert not node.agent.holds("r1")

    run_scenario(scenario)


def test_closed_handler_is_freed_without_the_gc() -> None:
    """The collector leaves old objects alone for ten minutes."""
    connections = weakref.WeakSet()

    class Connecting(Actor):
        async def run(self, hold: Hold) -> None:
            connections.add(connection := asyncio.Event())
            hold.ready()
            await connection.wait()

    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a", Connecting())
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))
        held = len(connections)

        cluster.remove("r1")
        await until(lambda: "r1" not in cluster.state.records)

        assert (held, len(connections)) == (1, 0)

    gc.disable()
    try:
        run_scenario(scenario)
    finally:
        gc.enable()


def test_known_conditions_are_not_reported() -> None:
    """The state already shows a new assignment as opening. It does not show that a handle is opened again."""

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a", Actor(opens_in_s=1.0))
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))
        first = [report.condition for said in cluster.reports() for report in said.reports]

        node.lose_lease()
        await asyncio.sleep(0.5)
        node.regain_lease()
        await until(lambda: cluster.condition("r1") is Condition.OPENING)
        await until(lambda: cluster.is_open("r1"))

        assert first == [Condition.OPEN]

    run_scenario(scenario)


def test_lost_release_is_proposed_again() -> None:
    """Releases are level-triggered: one is proposed until the state shows it."""

    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a")
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))
        losses = iter([True, True])
        cluster.reject = lambda command: isinstance(command, Release) and next(losses, False)

        cluster.remove("r1")
        await until(lambda: "r1" not in cluster.state.records)

        assert next(losses, None) is None

    run_scenario(scenario)


def test_report_is_retried_and_logged_without_quorum(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        node.reachable = False
        cluster.add("r1")
        await asyncio.sleep(3)
        node.reachable = True
        await until(lambda: cluster.condition("r1") is Condition.OPEN)

    with caplog.at_level(logging.WARNING):
        run_scenario(scenario)

    assert [record.getMessage() for record in caplog.records] == [
        "no response to Report, retrying until this node stops: no majority"
    ]


def test_stopped_node_logs_no_proposal_warning(caplog: pytest.LogCaptureFixture):
    """Its last reports may find no engine any more, and that is no problem."""

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        node.failure = Unavailable("this node was stopped")
        node.failure.stopped = True
        cluster.add("r1")
        await until(lambda: node.asked > 0)

    with caplog.at_level(logging.WARNING):
        run_scenario(scenario)

    assert caplog.records == []


def test_self_stopping_node_logs_and_drops_pending_proposals(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The other nodes take over its resources when its lease expires."""

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        node.failure = DiskFailed("writing to /data failed")
        cluster.add("r1")
        await asyncio.sleep(60)

        assert node.asked == 1

    with caplog.at_level(logging.WARNING):
        run_scenario(scenario)

    assert [record.getMessage() for record in caplog.records] == [
        "no response to Report, not retrying because this node is stopping: writing to /data failed"
    ]


@pytest.mark.parametrize("kind", [Report, Release])
@pytest.mark.plants_bug
def test_failed_proposal_does_not_block_others(kind: type) -> None:
    """Proposing stops only on an error that stops the node."""

    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a")
        cluster.add("r1")
        if kind is Release:
            await until(lambda: cluster.is_open("r1"))
            cluster.remove("r1")
        cluster.reject = refusing(kind)
        await asyncio.sleep(3)
        cluster.reject = lambda command: False
        cluster.add("r2")

        await until(lambda: cluster.is_open("r2"))
        await until(lambda: cluster.is_open("r1") if kind is Report else "r1" not in cluster.state.records)

    run_scenario(scenario)


def test_resource_moved_before_opening_is_still_released() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a", open_concurrency=1)
        node.actor.opens_in_s = 0.5
        cluster.add("r1", "r2")
        await asyncio.sleep(0.1)

        cluster.remove("r2")
        await until(lambda: "r2" not in cluster.state.records)

        assert node.actor.runs == {"r1": 1}

    run_scenario(scenario)


def test_a_move_opens_at_the_new_holder_only_after_the_old_one_closed() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        shared = Actor()
        names = numbered(10)
        cluster.add_node("a", shared)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        cluster.add_node("b", shared)
        cluster.drain("a")
        while not cluster.is_open(*names, by="b"):
            assert all(len(tokens) <= 1 for tokens in shared.open.values())
            await asyncio.sleep(0.0005)

        assert cluster.released() == sorted(cluster.released(), reverse=True)

    run_scenario(scenario)


def test_with_overlap_the_old_handle_closes_only_when_the_new_one_is_open() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        shared = Actor()
        cluster.add_node("a", shared)
        cluster.add("r1", overlap=True)
        await until(lambda: cluster.is_open("r1"))
        cluster.add_node("b", shared)

        cluster.drain("a")
        most = 0
        while not (cluster.is_open("r1", by="b") and cluster.assignment("r1").phase is Phase.HELD):
            assert shared.open["r1"], "a moment without a holder"
            most = max(most, len(shared.open["r1"]))
            await asyncio.sleep(0.0005)

        assert most == 2

    run_scenario(scenario)


def test_a_new_definition_is_opened_under_a_new_token() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        cluster.add("r1", url="old")
        await until(lambda: cluster.is_open("r1"))
        old = cluster.claim("r1").token
        seen = []

        async def note(hold: Hold) -> None:
            seen.append(hold.resource["url"])
            await node.actor.keep(hold)

        node.actor.script = note
        cluster.add("r1", url="new")
        await until(lambda: cluster.assignment("r1").holder is not None and cluster.claim("r1").token > old)
        await until(lambda: cluster.is_open("r1"))

        assert seen == ["new"]

    run_scenario(scenario)


def test_forcibly_released_handle_is_fenced_and_reported_closed() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        a = cluster.add_node("a")
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))
        b = cluster.add_node("b")

        cluster.force("r1")
        await until(lambda: cluster.is_open("r1", by="b") and not cluster.assignment("r1").excluded)

        assert a.actor.open == {"r1": []}
        assert len(b.actor.open["r1"]) == 1

    run_scenario(scenario)


# --- leases ----------------------------------------------------------------------------------------------------------


def test_fencing_closes_everything_and_releases_nothing() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        names = numbered(100)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        node.lose_lease()
        await asyncio.sleep(0)
        await asyncio.sleep(0)

        assert not any(node.actor.open.values())
        await until(lambda: node.fence.tokens() == [])
        assert not node.agent.holds(names[0])
        assert cluster.released() == []

    run_scenario(scenario)


def test_restored_lease_reopens_resources_under_the_same_tokens() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        cluster.add("r1", "r2")
        await until(lambda: cluster.is_open("r1", "r2"))
        before = {id: list(tokens) for id, tokens in node.actor.open.items()}

        node.lose_lease()
        await asyncio.sleep(1)
        assert node.actor.open == {"r1": [], "r2": []}
        node.regain_lease()
        await until(lambda: node.actor.open == before)
        await until(lambda: cluster.is_open("r1", "r2"))

    run_scenario(scenario)


def test_nothing_opens_after_lease_expiry_even_before_notification() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")

        node.lease.deadline = 0.0
        cluster.add("r1")
        await asyncio.sleep(1)

        assert node.actor.runs == {}

    run_scenario(scenario)


def test_new_incarnation_drops_old_handles_without_releasing_them() -> None:
    """The old lease was over, so other nodes may hold the resources. A Release from this node would be wrong."""

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))
        old = cluster.claim("r1").token

        node.expire()
        node.join()
        await until(lambda: cluster.is_open("r1"))

        assert node.actor.open == {"r1": [cluster.claim("r1").token]}
        assert cluster.claim("r1").token > old
        assert cluster.released() == []

    run_scenario(scenario)


def test_new_incarnation_waits_for_the_old_handle_to_close() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        leave = asyncio.Event()

        async def slow_to_leave(hold: Hold) -> None:
            try:
                await node.actor.keep(hold)
            finally:
                await refuse_cancellation(leave)

        node.actor.script = slow_to_leave
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))

        node.expire()
        node.join()
        await asyncio.sleep(5)
        assert node.actor.runs == {"r1": 1}

        leave.set()
        await until(lambda: cluster.is_open("r1"))
        assert node.actor.runs == {"r1": 2}

    run_scenario(scenario)


# --- handlers that fail ----------------------------------------------------------------------------------------------


def test_a_handler_that_raises_shows_as_retrying_and_is_run_again_under_its_token() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        tokens = []

        async def fail_twice(hold: Hold) -> None:
            tokens.append(hold.token)
            if len(tokens) < 3:
                raise OSError("no route")
            await node.actor.keep(hold)

        node.actor.script = fail_twice
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))

        assert tokens == [cluster.claim("r1").token] * 3
        [retrying] = [r for report in cluster.reports() for r in report.reports if r.condition is Condition.RETRYING]
        assert retrying.detail == "OSError: no route"

    run_scenario(scenario)


def test_handler_that_returns_is_restarted() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")

        async def return_at_once(hold: Hold) -> None:
            hold.ready()

        node.actor.script = return_at_once
        cluster.add("r1")
        await until(lambda: node.actor.runs["r1"] == 5)

        assert cluster.released() == []

    run_scenario(scenario)


def test_temporary_error_sets_the_retry_delay() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        loop = asyncio.get_running_loop()
        runs = []

        async def busy(hold: Hold) -> None:
            runs.append(loop.time())
            raise Temporary("come back later", delay=7)

        node.actor.script = busy
        cluster.add("r1")
        await asyncio.sleep(20)

        assert [later - earlier for earlier, later in pairwise(runs)] == pytest.approx([7, 7])
        assert cluster.claim("r1").detail == "come back later"

    run_scenario(scenario)


def test_permanent_error_is_not_retried_until_the_definition_changes() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")

        async def give_up(hold: Hold) -> None:
            raise Permanent("no such symbol")

        node.actor.script = give_up
        cluster.add("r1", symbol="XYZ")
        await asyncio.sleep(1000)
        assert node.actor.runs == {"r1": 1}
        assert (cluster.condition("r1"), cluster.claim("r1").detail) == (Condition.FAILED, "no such symbol")

        node.actor.script = None
        cluster.add("r1", symbol="BTC")
        await until(lambda: cluster.is_open("r1"))

    run_scenario(scenario)


def test_a_kind_that_no_node_knows_is_quarantined_with_the_reason() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a")

        cluster.add("r1", kind="mqtt")
        await until(lambda: cluster.assignment("r1").phase is Phase.SUSPENDED)

        suspended = cluster.state.records["r1"].suspension
        assert suspended is not None and suspended.reason == "kind 'mqtt' is not registered on node 'a'"

    run_scenario(scenario)


class Mute(Exception):
    def __str__(self) -> str:
        raise ValueError("no")


@pytest.mark.parametrize(
    ("error", "detail"),
    [
        (OSError("no file \udcff" + "x" * 1000), "OSError: no file ?" + "x" * 182),
        (Temporary("\ud800"), "?"),
        (Permanent("\ud800"), "?"),
        (Mute(), "Mute: (str() failed: ValueError)"),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else "",
)
def test_unencodable_error_does_not_block_reports(
    error: Exception, detail: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A lone surrogate cannot be encoded, and an error's `__str__` may itself raise."""
    # The error's own traceback cannot be encoded either, and what is captured goes to another process.
    caplog.set_level(logging.CRITICAL, logger="pydrm")

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")

        async def fail(hold: Hold) -> None:
            if hold.resource.id == "bad":
                raise error
            hold.retrying("half \ud800")
            await asyncio.sleep(0.01)
            await node.actor.keep(hold)

        node.actor.script = fail
        cluster.add("bad", "good")
        await until(lambda: cluster.is_open("good") and cluster.claim("bad").detail != "")

        assert cluster.claim("bad").detail == detail

    run_scenario(scenario)


def test_escaped_cancellation_counts_as_a_failure() -> None:
    """If it counted as the end of the hold, the resource would be opened again at once, for ever."""

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")

        async def trip(hold: Hold) -> None:
            raise asyncio.CancelledError

        node.actor.script = trip
        cluster.add("r1")
        await until(lambda: cluster.condition("r1") is Condition.RETRYING)
        await asyncio.sleep(60)

        assert node.actor.runs["r1"] < 30

    run_scenario(scenario)


def test_long_lived_handler_is_retried_quickly() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        loop = asyncio.get_running_loop()
        ended, began = [], []

        async def last_a_while(hold: Hold) -> None:
            began.append(loop.time())
            hold.ready()
            await asyncio.sleep(10)
            ended.append(loop.time())

        node.actor.script = last_a_while
        cluster.add("r1")
        await asyncio.sleep(120)

        assert len(began) == 12

        assert max(again - end for end, again in zip(ended, began[1:], strict=False)) <= 0.1

    run_scenario(scenario)


def test_repeated_open_report_keeps_the_first_open_time() -> None:
    """A handler may call `ready` on each message to update its detail."""

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")

        async def talk(hold: Hold) -> None:
            for number in range(10):
                hold.ready(f"{number} messages")
                await asyncio.sleep(1)

        node.actor.script = talk
        cluster.add("r1")
        await asyncio.sleep(120)

        assert node.actor.runs["r1"] == 12

    run_scenario(scenario)


# --- handlers that do not end ----------------------------------------------------------------------------------------


async def refuse_cancellation(until: asyncio.Event) -> None:
    """Ignore cancellation for up to a day, so that even a test that fails ends."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + 86_400
    while not until.is_set() and loop.time() < deadline:
        try:
            await asyncio.sleep(1)
        except asyncio.CancelledError:
            continue


def test_handler_that_ignores_cancellation_is_stuck_and_keeps_its_resource(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a", close_timeout_s=1.0)
        leave = asyncio.Event()

        async def refuse(hold: Hold) -> None:
            hold.ready()
            await refuse_cancellation(leave)

        node.actor.script = refuse
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))
        token = cluster.claim("r1").token
        b = cluster.add_node("b")

        cluster.drain("a")
        await until(lambda: cluster.condition("r1") is Condition.STUCK)
        await asyncio.sleep(600)
        assert cluster.released() == []
        assert b.actor.runs == {}
        assert node.fence.tokens() == [token]

        leave.set()
        await until(lambda: cluster.is_open("r1", by="b"))
        assert cluster.released() == [token]

    with caplog.at_level(logging.ERROR):
        run_scenario(scenario)

    assert [(r.resource, r.node) for r in caplog.records] == [("r1", "a")]


def test_a_handler_that_swallows_its_cancellation_and_returns_has_ended() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")

        async def swallow(hold: Hold) -> None:
            hold.ready()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

        node.actor.script = swallow
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))

        cluster.remove("r1")
        await until(lambda: "r1" not in cluster.state.records)
        await asyncio.sleep(60)

        assert node.actor.runs == {"r1": 1}

    run_scenario(scenario)


def test_slow_close_is_force_closed() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a", close_timeout_s=1.0)
        loop = asyncio.get_running_loop()

        async def long_goodbye(hold: Hold) -> None:
            try:
                await node.actor.keep(hold)
            finally:
                await asyncio.sleep(3600)

        node.actor.script = long_goodbye
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))

        began = loop.time()
        cluster.remove("r1")
        await until(lambda: "r1" not in cluster.state.records)

        assert 1.0 <= loop.time() - began < 1.1

    run_scenario(scenario)


def test_close_stops_all_handlers_and_opens_no_more() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        names = numbered(200)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        left = await node.agent.close()
        cluster.add("late")
        await asyncio.sleep(1)

        assert left == 0
        assert not any(node.actor.open.values())
        assert node.actor.runs["late"] == 0

    run_scenario(scenario)


@pytest.mark.costly
def test_closing_many_handles_lets_the_loop_run_in_between() -> None:
    """
    Starting all closes in one loop iteration would make the app look unresponsive, and the engine would let the lease
    expire.
    """

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        names = numbered(3 * CLOSE_BATCH)
        others_held = []

        async def look_at_the_last(hold: Hold) -> None:
            try:
                await node.actor.keep(hold)
            finally:
                others_held.append(node.agent.holds(names[-1]))

        node.actor.script = look_at_the_last
        for first in range(0, len(names), CLOSE_BATCH):
            cluster.add(*names[first : first + CLOSE_BATCH])
        await until(lambda: cluster.is_open(*names))

        left = await node.agent.close()

        assert left == 0
        assert others_held[0]
        assert len(others_held) == len(names)

    run_scenario(scenario)


def test_opening_many_handles_yields_to_other_tasks() -> None:
    """A websocket must get its messages while thousands of others are opened."""

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        names = numbered(10 * OPEN_BATCH)
        begun = [0]

        async def count(hold: Hold) -> None:
            begun[-1] += 1
            if begun[-1] == 1:
                asyncio.get_running_loop().call_soon(begun.append, 0)
            await node.actor.keep(hold)

        node.actor.script = count
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        assert sum(begun) == len(names)
        # Those of one turn, and of the next one until its first callback.
        assert max(begun) <= 2 * OPEN_BATCH

    run_scenario(scenario)


def test_the_agent_has_one_table_of_all_handles() -> None:
    """Tables of equal size resize at the same moment: with two, adding the 87,382nd handle took up to 40 ms."""

    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        names = numbered(3 * OPEN_BATCH)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        tables = [table for table in vars(node.agent).values() if isinstance(table, (dict, list, set))]
        assert [len(table) for table in tables if len(table) >= len(names)] == [len(names)]

    run_scenario(scenario)


def test_close_returns_the_number_of_stuck_handles() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a", close_timeout_s=0.5)
        leave = asyncio.Event()

        async def refuse(hold: Hold) -> None:
            hold.ready()
            await refuse_cancellation(leave)

        cluster.add("polite")
        await until(lambda: cluster.is_open("polite"))
        node.actor.script = refuse
        cluster.add("stubborn")
        await until(lambda: cluster.is_open("stubborn"))

        assert await node.agent.close() == 1
        leave.set()

    run_scenario(scenario)


# --- pace ------------------------------------------------------------------------------------------------------------


def test_concurrent_opens_are_limited() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a", open_concurrency=8)
        names = numbered(100)

        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        assert node.actor.busiest == 8

    run_scenario(scenario)


def test_opens_are_throttled_while_the_lease_is_low() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a", open_concurrency=64)
        node.lease.length_s = 200.0
        node.lease.deadline = asyncio.get_running_loop().time() + 90.0
        names = numbered(100)

        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        assert node.actor.busiest == FEW

    run_scenario(scenario)


def test_handlers_that_never_become_ready_do_not_block_others() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a", open_concurrency=2)

        async def silent(hold: Hold) -> None:
            await asyncio.Event().wait()

        node.actor.script = silent
        cluster.add("s1", "s2", "s3", "s4")
        await until(lambda: len(node.actor.runs) == 4, timeout_s=5)

        assert cluster.condition("s1") is Condition.OPENING

    run_scenario(scenario)


@pytest.mark.costly
def test_drain_leaves_each_resource_unheld_only_briefly() -> None:
    """The node hands over one window at a time and continues as the receivers report the resources open."""

    async def scenario() -> None:
        cluster = AgentCluster()
        shared = Actor(opens_in_s=0.005)
        names = numbered(300)
        cluster.add_node("a", shared, handoff_window=16, handoff_window_max=16)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))
        cluster.add_node("b", shared)
        cluster.add_node("c", shared)

        cluster.drain("a")
        most = 0
        while not all(cluster.is_open(name) and cluster.claim(name).node != "a" for name in names):
            most = max(most, sum(not shared.open[name] for name in names))
            await asyncio.sleep(0.0005)

        assert most <= 16

    run_scenario(scenario)


def test_drain_continues_when_the_receivers_handlers_hang() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a")
        names = numbered(64)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))
        b = cluster.add_node("b")

        async def hang(hold: Hold) -> None:
            await asyncio.Event().wait()

        b.actor.script = hang
        cluster.drain("a")
        await until(lambda: all(cluster.assignment(name).holder.node == "b" for name in names), timeout_s=30)

    run_scenario(scenario)


@pytest.mark.costly
def test_reports_are_batched() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a")
        names = numbered(500)

        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        assert len(cluster.reports()) < 50

    run_scenario(scenario)


@pytest.mark.costly
def test_a_large_start_makes_few_reports() -> None:
    """Each report costs all nodes an entry of the log, and nothing waits for these."""

    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a", Actor(opens_in_s=0.1))
        names = numbered(500)

        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        assert len(cluster.reports()) <= 8

    run_scenario(scenario)


def test_a_former_holder_does_not_wait_for_reports_of_others() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        shared = Actor()
        cluster.add_node("a", shared)
        cluster.add("r1", overlap=True)
        await until(lambda: cluster.is_open("r1"))
        b = cluster.add_node("b", shared)

        async def hang_or_open(hold: Hold) -> None:
            if hold.resource.id != "r1":
                await asyncio.Event().wait()
            await shared.keep(hold)

        shared.script = hang_or_open
        cluster.add(*numbered(10))
        await until(lambda: b.agent.handle_count > 0)
        cluster.drain("a")
        await until(lambda: len(shared.open["r1"]) == 2)
        opened_at = asyncio.get_running_loop().time()
        await until(lambda: len(shared.open["r1"]) == 1)

        assert asyncio.get_running_loop().time() - opened_at < 0.1  # in virtual time; reports of others wait for longer

    run_scenario(scenario)


@pytest.mark.costly
def test_a_drain_does_not_wait_until_a_receiver_has_opened_everything_else() -> None:
    """A node continues its handover when half of a batch is reported open, so these reports must be prompt."""

    async def scenario() -> None:
        cluster = AgentCluster()
        shared = Actor(opens_in_s=0.01)
        cluster.add_node("a", shared)
        names = numbered(160)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))
        cluster.add_node("b", shared)

        async def hang_or_open(hold: Hold) -> None:
            if hold.resource.id.startswith("slow"):
                await asyncio.Event().wait()
            await shared.keep(hold)

        shared.script = hang_or_open
        cluster.drain("a")
        cluster.add(*(f"slow{number}" for number in range(32)))
        began = asyncio.get_running_loop().time()
        await until(lambda: all(cluster.claim(name).node == "b" for name in names))

        assert asyncio.get_running_loop().time() - began < 1.0  # in virtual time

    run_scenario(scenario)


def test_unchanged_status_is_not_reported() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        cluster.add("r1")
        await until(lambda: cluster.is_open("r1"))
        before = len(cluster.commands)

        node.agent.changed([("r1", 0)])
        await asyncio.sleep(10)

        assert len(cluster.commands) == before

    run_scenario(scenario)


def test_reports_are_retried_in_a_minority_partition() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node = cluster.add_node("a")
        node.reachable = False
        cluster.add("r1")
        await asyncio.sleep(60)
        assert cluster.condition("r1") is Condition.OPENING

        node.reachable = True
        await until(lambda: cluster.is_open("r1"))

    run_scenario(scenario)


@pytest.mark.costly
def test_releases_are_batched() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a", close_concurrency=64)
        names = numbered(400)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        cluster.remove(*names)
        await until(lambda: not cluster.state.records)

        releases = [command for command in cluster.commands if isinstance(command, Release)]
        assert len(releases) <= 20

    run_scenario(scenario)


@in_virtual_time
async def test_node_holds_nothing_once_its_lease_has_expired_even_before_it_is_fenced() -> None:
    cluster = AgentCluster()
    node = cluster.add_node("a")
    cluster.add("r")
    await until(lambda: node.agent.holds("r"))

    node.lease.deadline = float("-inf")

    assert not node.agent.holds("r")


@in_virtual_time
async def test_late_call_of_the_watchdog_closes_no_valid_handle() -> None:
    cluster = AgentCluster()
    node = cluster.add_node("a")
    cluster.add("r")
    await until(lambda: cluster.is_open("r"))

    node.agent.force_close_expired()
    await asyncio.sleep(1)

    assert node.actor.runs["r"] == 1


@pytest.mark.parametrize("joins_again", [False, True])
@in_virtual_time
async def test_closed_agent_opens_nothing_when_it_gets_a_lease_again(joins_again: bool) -> None:
    """Its process is about to exit, which would cut the connection without a release."""
    cluster = AgentCluster()
    node = cluster.add_node("a")
    cluster.add("r")
    await until(lambda: cluster.is_open("r"))
    await node.agent.close()

    if joins_again:
        node.expire()
        node.join()
    else:
        node.lose_lease()
        node.regain_lease()
    await asyncio.sleep(5)

    assert node.actor.runs["r"] == 1
