"""
`Supervisor`: what becomes of the lease rule on the engine's thread, with a cluster, an app and a clock that stand
still.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count

import pytest
from msgspec.structs import replace

from pydrm.agent.budgets.shares import Shares
from pydrm.agent.events.due import DueDeliveries
from pydrm.agent.handles.kind import Kind, Kinds
from pydrm.agent.lease.fence import Fence
from pydrm.agent.lease.lease import Lease
from pydrm.agent.move_log import MoveLog
from pydrm.agent.supervisor import Supervisor
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.commands.handles import HandleRef, HandleReport, Release, Report
from pydrm.core.commands.nodes import Drain, Expire, Join, Renew
from pydrm.core.commands.request import Command, Request
from pydrm.core.commands.resources import ForceRelease, Place
from pydrm.core.commands.settings import EndRecovery, Form, RaiseProtocol
from pydrm.core.decide.placement.placement import STEP_ASSIGNMENTS_MAX
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.decide.recovery import decide_begin_recovery
from pydrm.core.machine import Outcome
from pydrm.core.state.answers import Done
from pydrm.core.state.changes import BudgetChanged, BudgetDropped
from pydrm.core.state.records.assignments import AssignmentKey, Condition
from pydrm.core.state.records.budgets import Budget
from pydrm.core.state.records.nodes import Role
from pydrm.core.state.state import State, evolve
from pydrm.engine import Membership, RaftStatus
from pydrm.errors import ConfigurationError, DrmError, Superseded
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, cluster, join, numbered

START = 1000.0
STALL_TIMEOUT_S = 5.0


class StandingClock:
    def __init__(self) -> None:
        self.seconds = START
        self.slept: Callable[[], None] = lambda: None

    def now(self) -> float:
        return self.seconds

    def wall(self) -> float:
        return self.now()

    async def sleep(self, seconds: float) -> None:
        self.seconds += seconds
        self.slept()


class App:
    """The app's loop, and what is told there; it does what was posted when the test lets it."""

    def __init__(self) -> None:
        self.told: list[tuple[str, object]] = []
        self.busy = False
        self._posted: list[tuple[Callable[..., object], tuple[object, ...]]] = []

    def post(self, call: Callable[..., object], *arguments: object) -> None:
        self._posted.append((call, arguments))

    def run(self) -> None:
        posted, self._posted = self._posted, []
        for call, arguments in posted:
            call(*arguments)

    # Listener

    def changed(self, keys: Sequence[AssignmentKey]) -> None:
        self.told.append(("changed", list(keys)))

    def joined(self, incarnation: int) -> None:
        self.told.append(("joined", incarnation))

    def fenced(self, reason: str) -> None:
        self.told.append(("fenced", reason))

    def budgets_changed(self, groups: Sequence[str]) -> None:
        self.told.append(("budgeted", list(groups)))

    def settings_changed(self) -> None:
        self.told.append(("settings", None))

    def unfenced(self) -> None:
        self.told.append(("unfenced", None))


class Scene:
    """
    Node a's supervisor; it is its engine's `Port` as well, and the log.

    Attributes:
        submitted: What the supervisor has put into the log and what `commit` has not applied yet.
    """

    def __init__(self, built: Cluster | None = None, *, fence: Fence | None = None) -> None:
        self.cluster = built if built is not None else cluster()
        self.clock = StandingClock()
        self.app = App()
        self.lease = Lease()
        self.fence = fence or Fence()
        self.submitted: list[Command] = []
        self.clients: list[tuple[str, int]] = []
        self.kinds = Kinds()
        self.failures: list[DrmError] = []
        nonces = count(1)
        self.supervisor = Supervisor(
            "a",
            self.lease,
            self.fence,
            lease_ttl_s=LEASE_TTL_MS / 1000,
            even_after_s=60.0,
            stall_timeout_s=STALL_TIMEOUT_S,
            address="a:7000",
            role=Role.VOTER,
            app=self.app,
            listener=self.app,
            kinds=self.kinds,
            on_failure=self.failures.append,
            clock=self.clock,
            new_nonce=lambda: f"nonce-{next(nonces)}",
            deliveries=DueDeliveries(),
            shares=Shares("a"),
            move_log=MoveLog("a"),
        )
        self.supervisor.formed(self, Membership("orders", VOTERS, "directory-a"))

    # Port

    @property
    def state(self) -> State:
        return self.cluster.state

    def submit(self, command: Command) -> None:
        self.submitted.append(command)

    def propose_as(self, client: tuple[str, int]) -> None:
        self.clients.append(client)

    def wake(self) -> None:
        raise AssertionError("it has no need to")

    # What happens

    @property
    def now(self) -> float:
        return self.clock.seconds

    def wall(self) -> float:
        return self.now()

    @property
    def told(self) -> list[tuple[str, object]]:
        told, self.app.told = self.app.told, []
        return told

    def tick(self, after_s: float = 0.0, *, leads: bool = False, up_to_date: bool = True, applied: int = 1) -> None:
        self.clock.seconds += after_s
        heard = self.now if up_to_date else float("-inf")
        self.supervisor.tick(self.now, RaftStatus(START - 100 if leads else None, "b", 1, applied, heard))
        if not self.app.busy:
            self.app.run()

    def apply(self, command: Command) -> Outcome:
        outcome = self.cluster.apply(command)
        self.supervisor.applied(Request(command), outcome, self.now)
        return outcome

    def after(self, command: Command) -> list[tuple[str, object]]:
        """Apply *command* and tick; return all that the app was told."""
        self.apply(command)
        self.tick()
        return self.told

    def expire(self) -> None:
        """The cluster ends this node's lease."""
        node = self.state.nodes["a"]
        self.apply(Expire("a", node.incarnation, node.count))

    def commit(self) -> list[Command]:
        """All that was submitted is applied."""
        submitted, self.submitted = self.submitted, []
        for command in submitted:
            self.apply(command)
        return submitted

    def live(self, seconds: float, *, step_s: float = 0.05) -> None:
        """Everything works for a while."""
        end = self.now + seconds
        while self.now < end:
            self.tick(step_s)
            self.commit()
        self.tick()

    def wait(self, seconds: float, *, step_s: float = 0.01, up_to_date: bool = True) -> None:
        """Nothing is applied for a while; the supervisor ticks on."""
        end = self.now + seconds
        while self.now < end - step_s / 2:
            self.tick(step_s, up_to_date=up_to_date)
        self.submitted.clear()


def joined(**options: object) -> Scene:
    """Node a has joined, as incarnation 1 if nobody came before."""
    scene = Scene(**options)
    scene.tick()
    scene.commit()
    scene.tick()
    scene.app.told.clear()
    return scene


# --- forming, joining, renewing --------------------------------------------------------------------------------------


def test_the_leader_forms_the_cluster_until_it_is_formed():
    """The voters come from the data directory; a lost proposal is made again."""
    scene = Scene(Cluster())
    scene.tick()
    as_follower = list(scene.submitted)
    scene.tick(leads=True)
    scene.tick(0.4, leads=True)
    scene.tick(0.2, leads=True)
    form = Form("orders", VOTERS, LEASE_TTL_MS)

    assert as_follower == []
    assert scene.submitted == [form, form]
    scene.apply(form)
    scene.submitted.clear()
    scene.tick(1.0, leads=True)
    assert [type(command) for command in scene.submitted] == [Join]


def test_the_kinds_of_the_resources_are_loaded_before_the_node_joins():
    """Otherwise its first resources would wait until they are. One that cannot be loaded keeps no node from joining."""
    scene = Scene(cluster("b", resources=["r1", "r2"]))
    loaded = []

    def load(name: str) -> Kind:
        loaded.append((name, list(scene.submitted)))
        raise ConfigurationError("a package is missing")

    for kind in ("websocket", "http_poll"):
        scene.kinds.offer(kind, partial(load, kind))
    scene.tick()
    scene.tick()

    assert loaded == [("websocket", [])]
    assert [type(command) for command in scene.submitted] == [Join]


def test_a_node_joins_although_a_kind_cannot_be_imported():
    scene = Scene(cluster("b", resources=["r1"]))

    def load() -> Kind:
        raise ImportError("half of the package is there")

    scene.kinds.offer("websocket", load)
    with pytest.raises(ImportError):
        scene.tick()
    scene.tick()

    assert [type(command) for command in scene.submitted] == [Join]


def recovering() -> Scene:
    """Node a goes on alone with what it has."""
    scene = Scene(cluster("b", resources=["r1"]))
    begun = decide_begin_recovery(scene.state, node="a", replica_id="replica-a", cluster_id="orders-again")
    for change in begun.changes:
        evolve(scene.state, change)
    return scene


def ends(scene: Scene, seconds: float, *, leads_since: float | None = START) -> list[Command]:
    """Tick after *seconds*; return the commands that end the recovery."""
    scene.clock.seconds = START + seconds
    scene.supervisor.tick(scene.now, RaftStatus(leads_since, "a", 1, 1, scene.now))
    submitted, scene.submitted = scene.submitted, []
    return [command for command in submitted if isinstance(command, EndRecovery)]


def test_a_recovery_is_ended_when_the_leader_has_led_for_one_lease():
    """Until it is ended; a lost proposal is made again."""
    scene = recovering()
    end = EndRecovery("orders-again")

    assert ends(scene, 2.05) == []
    assert ends(scene, 2.15) == [end]
    assert ends(scene, 2.3) == []
    assert ends(scene, 2.7) == [end]
    scene.apply(end)
    assert ends(scene, 5.0) == []


def test_only_who_leads_ends_a_recovery_and_each_leader_waits_anew():
    """The former leader may not have known of the recovery."""
    scene = recovering()

    assert ends(scene, 10.0, leads_since=None) == []
    assert ends(scene, 11.0, leads_since=START + 10.0) == []
    assert ends(scene, 12.2, leads_since=START + 10.0) == [EndRecovery("orders-again")]


def test_where_nothing_was_recovered_nothing_is_ended():
    assert ends(Scene(), 10.0) == []


def test_a_node_joins_and_renews():
    """Its lease is known to it before it is told; the app's requests are made in its name from then on."""
    scene = Scene()
    scene.tick()
    submitted = scene.commit()
    scene.tick()

    assert submitted == [Join("a", "nonce-1", 0, LEASE_TTL_MS, "directory-a", "a:7000", PROTOCOL)]
    assert (scene.lease.incarnation, scene.lease.valid(scene.now)) == (1, True)
    assert scene.clients == [("a", 1)]
    assert scene.told == [("joined", 1)]
    scene.live(60.0)
    assert scene.lease.valid(scene.now)
    assert scene.told == []


def test_a_renewal_that_was_lost_with_the_leader_is_followed_by_another_after_the_election():
    scene = joined()
    scene.tick(0.41)
    scene.submitted.clear()

    scene.supervisor.tick(scene.now, RaftStatus(None, None, 2, 1, scene.now))
    during = list(scene.submitted)
    for _ in range(2):
        scene.supervisor.tick(scene.now, RaftStatus(None, "c", 2, 1, scene.now))

    assert during == []
    assert [command.count for command in scene.submitted if isinstance(command, Renew)] == [2]


def test_reports_of_other_nodes_wake_the_agent_only_while_resources_move():
    scene = joined()
    scene.apply(join("b", nonce="b"))
    scene.after(add("r1", "r2"))

    at_rest = scene.after(Report("b", 2, ()))
    scene.after(Drain("a", 1))
    moving = scene.after(Report("b", 2, ()))

    assert (at_rest, moving) == ([], [("changed", [])])


def test_it_says_when_it_is_to_be_on_time():
    """Its renewals and the end of its lease; if it leads, the end of the others' too."""
    outside = Scene().supervisor.next_at(START)
    scene = joined()
    scene.apply(join("b", nonce="b"))
    scene.tick(0.41)
    scene.commit()
    scene.tick()
    follows = scene.supervisor.next_at(scene.now)
    scene.supervisor.resign()
    leaves, lease_ends = scene.supervisor.next_at(scene.now), scene.lease.deadline
    scene.tick(leads=True)
    leads = scene.supervisor.next_at(scene.now)
    scene.fence.opened(7, 1, guarded=True)
    scene.expire()
    cut = scene.supervisor.next_at(scene.now)

    assert outside == START
    assert follows == pytest.approx(START + 0.91)
    assert leaves == lease_ends
    assert leads == pytest.approx(START + 2.0)
    assert cut == scene.now


def test_a_node_that_resigned_renews_no_more():
    """Its lease ends by a Resign, or by itself."""
    scene = joined()
    scene.supervisor.resign()

    scene.live(1.6)

    assert scene.submitted == []
    assert scene.lease.valid(scene.now)


def test_what_keeps_a_node_from_joining_can_be_read():
    """A former process of it, on another directory, may still be alive."""
    scene = Scene(cluster("a"))
    scene.tick()
    scene.commit()

    assert scene.supervisor.waits_for == (
        "the lease of a's former process has not ended; if it does not end soon, another process has the same name"
    )
    assert scene.lease.incarnation == 0


def test_a_node_whose_app_stalls_renews_no_more_until_it_answers_again():
    """It could not be told to close anything, so it must not keep it."""
    scene = joined()
    scene.live(1.0)
    scene.app.busy = True
    busy_at = scene.now
    renewed_at = []
    while scene.now < busy_at + 10:
        scene.tick(0.05)
        if scene.submitted:
            renewed_at.append(scene.now)
        scene.commit()

    assert busy_at + STALL_TIMEOUT_S - 0.8 < renewed_at[-1] < busy_at + STALL_TIMEOUT_S + 0.1
    assert not scene.lease.valid(scene.now)
    scene.app.busy = False
    scene.tick()
    scene.tick(0.05)
    scene.commit()
    scene.tick()
    assert scene.lease.valid(scene.now)
    assert scene.told == [("fenced", "the lease ran out"), ("unfenced", None)]


def test_an_app_that_is_busy_for_less_than_that_costs_nothing():
    """That is what the engine has a thread of its own for."""
    scene = joined()
    scene.app.busy = True

    scene.live(STALL_TIMEOUT_S - 0.6)

    assert scene.lease.valid(scene.now)


def test_a_node_that_hears_no_leader_renews_no_more():
    """It could not learn that it lost something."""
    scene = joined()

    scene.tick(1.0, up_to_date=False)

    assert scene.submitted == []


# --- what the agent is told ------------------------------------------------------------------------------------------


def test_the_agent_is_told_once_in_a_tick_what_changed_for_this_node():
    """Only keys: it looks for itself at what is so then. What others hold is not its business."""
    scene = joined()
    scene.apply(join("b", nonce="b"))
    scene.apply(add("one", "two", "three", "four"))
    mine = [key for key, assignment in scene.state.assignments.items() if assignment.holder.node == "a"]
    before = scene.told
    scene.tick()
    after = scene.told
    scene.tick()

    assert before == []
    assert after == [("changed", mine)]
    assert len(mine) == 2
    assert scene.told == []


def test_the_agent_is_told_of_what_is_taken_from_this_node():
    """When it must close it, and when it has nothing to do with it any more; not of what becomes of it then."""
    scene = joined()
    scene.apply(add("one"))
    scene.apply(join("b", nonce="b"))
    scene.tick()
    scene.app.told.clear()

    told = [scene.after(Drain("a", 1))]
    told.append(scene.after(Release("a", 1, (HandleRef("one", 0, scene.cluster.token("one")),))))
    opened = HandleReport("one", 0, scene.cluster.token("one"), Condition.OPEN)
    told.append(scene.after(Report("b", 2, (opened,))))

    assert (scene.cluster.holder("one"), scene.cluster.claim("one").condition) == ("b", Condition.OPEN)
    assert told == [[("changed", [("one", 0)])], [("changed", [("one", 0)])], []]


def test_the_agent_is_not_told_of_what_it_has_said_itself():
    """It changes nothing that it has to do, and there is one for each resource that is opened."""
    scene = joined()
    scene.apply(add("one"))
    scene.tick()
    scene.app.told.clear()

    opened = HandleReport("one", 0, scene.cluster.token("one"), Condition.OPEN)
    told = scene.after(Report("a", 1, (opened,)))

    assert scene.cluster.claim("one").condition is Condition.OPEN
    assert told == []


def test_the_agent_is_told_of_what_is_forced_from_this_node():
    """It is excluded from it until its handle is gone, and so is still concerned."""
    scene = joined()
    scene.apply(add("one"))
    scene.apply(join("b", nonce="b"))
    scene.tick()
    scene.app.told.clear()
    (claim,) = scene.state.assignments["one", 0].holders()

    scene.apply(ForceRelease("one", 0, claim.token, "it is stuck"))
    scene.tick()

    assert claim.node == "a"
    assert claim in scene.state.assignments["one", 0].excluded
    assert scene.told == [("changed", [("one", 0)])]


# --- ending the leases of others -------------------------------------------------------------------------------------


def test_the_agent_is_told_once_in_a_tick_whose_budgets_are_other_ones():
    scene = joined()

    for number in range(50):
        scene.apply(SetBudget("x", connections=1 + number))
    scene.apply(SetBudget("y", connections=1))
    scene.tick()

    assert scene.told == [("budgeted", ["x", "y"])]


def test_after_a_snapshot_the_agent_is_told_of_budgets_that_are_there_and_of_those_that_are_gone():
    scene = joined()
    scene.after(SetBudget("old", connections=1))
    evolve(scene.state, BudgetDropped("old"))
    evolve(scene.state, BudgetChanged(Budget("new", connections=2)))

    scene.supervisor.restored(scene.now)
    scene.tick()

    assert ("budgeted", ["old", "new"]) in scene.told


def test_the_leader_ends_a_lease_that_was_not_renewed():
    """And nobody else does."""
    scene = joined()
    scene.apply(join("b", nonce="b"))
    scene.wait(2.1)
    scene.tick()
    as_follower = [command for command in scene.submitted if isinstance(command, Expire)]

    scene.tick(leads=True)

    assert as_follower == []
    assert Expire("b", 2, 0) in scene.submitted


def test_the_leader_goes_on_with_placement_where_it_was_left_one_step_after_the_other():
    """Two at a time in the log, and a renewal behind them would wait for both."""
    scene = joined()
    scene.cluster.apply(add(*numbered(2 * STEP_ASSIGNMENTS_MAX + 1)))

    scene.tick(applied=7)
    as_follower = list(scene.submitted)
    for applied in (7, 7, 8, 9):
        scene.tick(leads=True, applied=applied)
    before_it_is_applied = scene.submitted.count(Place())
    scene.commit()
    scene.tick(leads=True, applied=10)

    assert Place() not in as_follower
    assert before_it_is_applied == 1
    assert scene.submitted == [Place()]


@pytest.mark.parametrize(("took_s", "rests"), [(0.05, False), (0.3, True)])
def test_after_a_slow_step_of_placement_the_leader_waits_as_long_again(took_s: float, rests: bool):
    """On a crowded machine renewals get through meanwhile."""
    scene = joined()
    scene.cluster.apply(add(*numbered(2 * STEP_ASSIGNMENTS_MAX + 1)))
    began, outcome = scene.now, scene.cluster.apply(Place())
    scene.clock.seconds += took_s
    scene.supervisor.applied(Request(Place()), outcome, began)

    scene.tick(0.9 * took_s, leads=True, applied=7)
    sooner = Place() in scene.submitted
    scene.tick(0.2 * took_s, leads=True, applied=7)

    assert (sooner, scene.submitted.count(Place())) == (not rests, 1)


def test_a_step_of_placement_that_was_lost_is_asked_for_again():
    scene = joined()
    scene.cluster.apply(add(*numbered(STEP_ASSIGNMENTS_MAX + 1)))
    scene.tick(leads=True, applied=7)
    scene.submitted.clear()

    scene.tick(1.0, leads=True, applied=8)

    assert Place() in scene.submitted


def test_a_leader_with_nothing_to_place_does_not_ask_for_it():
    """An idle log stays idle."""
    scene = joined()
    scene.apply(add("one"))

    for applied in range(10):
        scene.tick(leads=True, applied=applied)

    assert Place() not in scene.submitted


def test_the_protocol_is_raised_when_all_voters_have_joined():
    """`test_upgrade` has the rules."""
    scene = joined()
    early = list(scene.submitted)
    for voter in VOTERS[1:]:
        scene.apply(replace(join(voter.name, nonce=voter.name), protocol=PROTOCOL))

    scene.tick(1.0)

    assert RaiseProtocol(PROTOCOL) not in early
    assert RaiseProtocol(PROTOCOL) in scene.submitted


# --- fencing ---------------------------------------------------------------------------------------------------------


def test_when_the_lease_runs_out_the_app_is_told():
    """Its connections are cut meanwhile, by `lease_end`."""
    scene = joined()
    scene.fence.opened(7, 1, guarded=True)
    scene.wait(1.69)
    before = scene.told

    scene.tick(0.02)

    assert before == []
    assert scene.told == [("fenced", "the lease ran out")]


def test_a_node_whose_lease_was_ended_by_the_cluster_joins_anew():
    """Another node may hold its resources from now on."""
    scene = joined()

    scene.apply(Expire("a", 1, 0))

    assert not scene.lease.valid(scene.now)
    scene.live(0.5)
    assert scene.told == [("fenced", "the lease was ended by the cluster"), ("joined", 2)]
    assert scene.clients == [("a", 1), ("a", 2)]


def test_a_lease_that_goes_on_is_told():
    """A renewal that was made after the end came through; the incarnation is the same."""
    scene = joined()
    scene.wait(1.8)

    scene.live(1.0)

    assert scene.told == [("fenced", "the lease ran out"), ("unfenced", None)]
    assert scene.lease.incarnation == 1


def test_a_renewal_from_before_the_cut_does_not_hide_that_all_was_cut():
    """This thread stood still. The lease was extended when it went on, but the connections are gone."""
    scene = joined()
    scene.tick(0.5)
    scene.clock.seconds = START + 1.8
    scene.lease.cut_at = START + 1.71
    scene.commit()
    extended = scene.lease.valid(scene.now)

    scene.live(1.0)

    assert extended
    assert scene.told == [("fenced", "the lease ran out"), ("unfenced", None)]


def errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


def test_handlers_that_cannot_be_cut_are_reported_once(caplog: pytest.LogCaptureFixture):
    """With on_unfenced="token" the process goes on, and the third party refuses old tokens."""
    scene = joined()
    scene.fence.opened(7, 1, guarded=False)
    scene.fence.opened(8, 1, guarded=True)

    scene.wait(5.0)

    assert errors(caplog) == [
        "1 handlers outlived the lease and cannot be force-closed (tokens 7): the third parties must reject these "
        "tokens node=a"
    ]


def test_a_callback_that_goes_on_after_the_lease_is_reported_with_resource_and_token(caplog: pytest.LogCaptureFixture):
    """It was called while the lease was valid. Only the app can end it."""
    scene = joined()
    for token in (7, 8, 9):
        scene.fence.opened(token, 1, guarded=True)
        scene.fence.called(token, f"r{token}")
    scene.wait(1.8)
    scene.fence.returned(8)

    scene.wait(5.0)

    ours = [record for record in caplog.records if record.levelno >= logging.ERROR]
    assert [(record.resource, record.token) for record in ours] == [("r7", 7), ("r9", 9)]


def test_a_lease_that_ran_out_and_is_ended_by_the_cluster_later_is_told_of_once(caplog: pytest.LogCaptureFixture):
    """The event loop is blocked for all that time, so the callback is still there."""
    scene = joined()
    scene.fence.opened(7, 1, guarded=True)
    scene.fence.called(7, "r7")
    scene.wait(5.0)

    scene.expire()
    scene.wait(5.0)

    told = [record.event_name for record in caplog.records if record.levelno >= logging.WARNING]
    assert told == ["node.fenced", "callback.late"]


def test_the_end_of_a_lease_is_told_also_where_all_was_closed_in_time(caplog: pytest.LogCaptureFixture):
    """Otherwise the log of a node that was cut off has nothing of it."""
    scene = joined(built=cluster(resources=["r1", "r2"]))
    scene.wait(5.0)

    scene.expire()
    scene.wait(5.0)

    told = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert told == ["lease lost (the lease ran out): closing 2 resources node=a"]


def test_a_lease_that_goes_on_leaves_nothing_to_report(caplog: pytest.LogCaptureFixture):
    scene = joined()
    scene.fence.opened(7, 1, guarded=False)
    scene.wait(1.75, up_to_date=False)
    scene.tick(0.01)
    scene.commit()

    scene.live(5.0)

    assert ("unfenced", None) in scene.told
    assert errors(caplog) == []


def test_another_process_under_this_name_ends_this_one():
    """It has joined on the same directory, whose lock this one has lost."""
    scene = joined()
    foreign = join("a", nonce="of another process", replaces=1, directory="directory-a")

    outcome = scene.apply(foreign)
    scene.tick(0.5)

    assert outcome.answer == Done(number=2)
    assert not scene.lease.valid(scene.now)
    (failure,) = scene.failures
    assert isinstance(failure, Superseded)
    assert failure.reason == "superseded"
    assert not [command for command in scene.submitted if isinstance(command, Join | Renew)]


def test_former_processes_of_this_node_end_nobody():
    """Their Joins come by when the log is replayed."""
    scene = Scene()
    scene.apply(join("a", nonce="of a former process", directory="directory-a"))

    scene.live(0.5)

    assert scene.failures == []
    assert scene.lease.incarnation == 2


# --- stopping --------------------------------------------------------------------------------------------------------


class NotedFence(Fence):
    """Notes whether the lease was valid whenever it was asked what is left."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[bool] = []
        self.valid: Callable[[], bool] = lambda: True

    def tokens(self) -> list[int]:
        self.asked.append(self.valid())
        return super().tokens()


def test_a_node_that_stops_ends_its_lease_before_it_looks_what_is_left():
    """A handler that connects at that moment is known to the fence, or sees that the lease is over."""
    fence = NotedFence()
    scene = joined(fence=fence)
    fence.valid = lambda: scene.lease.valid(scene.now)
    scene.live(1.0)
    fence.asked.clear()
    assert fence.valid()

    asyncio.run(scene.supervisor.stopped())

    assert fence.asked == [False]
    assert not scene.lease.valid(scene.now)
    assert scene.told == []


def test_a_node_that_stops_waits_until_its_handles_are_gone():
    """Its data directory's lock goes next, and then its successor may hold the same."""
    scene = joined()
    scene.fence.opened(7, 1, guarded=True)

    def gone_soon() -> None:
        if scene.now > START + 0.1:
            scene.fence.closed(7)

    scene.clock.slept = gone_soon

    asyncio.run(scene.supervisor.stopped())
    scene.app.run()

    assert scene.told == [("fenced", "the node is stopping")]
    assert START + 0.1 < scene.now < START + 0.15


def test_a_node_that_stops_waits_for_the_whole_margin():
    """By then the process has ended for what cannot be cut, and the sockets of all others are shut."""
    scene = joined()
    scene.fence.opened(7, 1, guarded=False)

    asyncio.run(scene.supervisor.stopped())

    assert scene.now == pytest.approx(START + 0.3, abs=0.02)
