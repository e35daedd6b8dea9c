"""
`Limiter`: lets this node's handlers connect and request only within the budgets of their groups.

    Rule 1.  A resource whose group has no budget and is not held back waits for nothing.
    Rule 2.  A run of a handler waits until its group is not held back; until it has a permit, if connections or
             sessions are counted; and until this node's share of the rate has room for it (see `group_queue`).
    Rule 3.  A handle keeps its permit over a short wait for its next try: the third party often counts the old
             connection that long too, and a commit takes time. It gives the permit back before a longer wait and after
             its last try, so that others can connect. A permit without a handle that could use it is given back too,
             such as that of a handle that was cut between the grant and the connection.
    Rule 4.  When connections begin to be counted, those that are open are counted too.
    Rule 5.  A third party is held back under a name of its own, which resources of several groups and of none may have
             in common (see `Gate.held_back_as`). The limits of a group that has this name do not count for them.
    Rule 6.  A handle that follows another holder waits for the rate first. Then it reports that it is ready, and takes
             its permit when the other one has closed the resource; with overlap at once, if there is one left.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count
from math import inf

import msgspec

from pydrm.agent.budgets.holdbacks import Holdbacks, default_backoff_s
from pydrm.agent.budgets.outages import HostHealth, Outages
from pydrm.agent.budgets.permits import Permits
from pydrm.agent.budgets.queues import GroupQueue, GroupState, QueuedHandle, RequestQueues, StateOf, poll_s
from pydrm.agent.budgets.reconnect_spread import ReconnectSpread
from pydrm.agent.budgets.shares import Shares, TokenBucket
from pydrm.agent.cluster import Cluster
from pydrm.agent.reports.backoff import Backoff
from pydrm.core.commands.budgets import Take
from pydrm.core.state.records.assignments import Assignment, AssignmentKey
from pydrm.core.state.records.budgets import Budget, host_of
from pydrm.core.state.records.definitions import Definition
from pydrm.errors import DrmError
from pydrm.monitoring.instruments import Tally
from pydrm.system.clock import Clock, Random
from pydrm.system.log import get_logger

# A handle whose next try is no further away keeps its permit.
PERMIT_KEPT_S = 1.0

logger = get_logger("pydrm.agent.budgets")

# Handles that were refused come back this long before the end of the holdback, and wait in the queue. So they do not
# all connect when it ends.
_BEFORE_THE_END_S = 0.2


class Gate(msgspec.Struct, eq=False):
    """
    One handle's access to the budget of its group.

    Attributes:
        group: The group; "" for none.
        priority: Of the handles that wait on this node, the one with the highest priority goes first.
        held_back_as: The name under which the third party is held back; that of the group if the kind knows no other.
        own_group: The group that the resource itself names, which is held back too; "" if it names none.
        works: Whether the resource is open.
        answers: Whether the third party certainly works while the resource is open.
        pause_s: The least time before the next try, if the third party has lost many connections at once.
        refused: Whether the third party has said "not now" to this resource since it was last open.
        refusals: How often the third party has refused in a row without naming a time, while others were open.
        inside: Whether the handle may have a connection open.
        gives_back: Whether the handle waits too long for its next try to keep its permit.
        overlaps: Whether the handle may connect while the former holder is still connected.
        former: Done when the former holder has closed the resource; None if there is none that has to.
    """

    _limiter: Limiter
    key: AssignmentKey
    token: int
    group: str
    priority: int
    held_back_as: str
    own_group: str = ""
    works: bool = False
    answers: bool = False
    pause_s: float = 0.0
    refused: bool = False
    refusals: int = 0
    inside: bool = False
    gives_back: bool = False
    overlaps: bool = False
    former: asyncio.Future[None] | None = None

    def follow(self, *, overlaps: bool) -> None:
        """Wait for the former holder too. Call `is_holder` when that has closed the resource."""
        self.overlaps = overlaps
        self.former = asyncio.get_running_loop().create_future()

    def is_holder(self) -> None:
        if self.former is not None and not self.former.done():
            self.former.set_result(None)
        self.former = None

    async def enter(self, on_wait: Callable[[str], None], *, on_ready: Callable[[], None]) -> None:
        """
        Return when the handle may connect.

        Args:
            on_wait: Called with a text for people if that takes long.
            on_ready: Called when only the former holder is in the way.
        """
        self.gives_back = False
        await self._limiter.enter(self, on_wait, on_ready)
        self.inside = True
        self._limiter.permits.count_if_open(self)

    def answered(self) -> None:
        """Note that the third party certainly works, before the resource is reported as open."""
        self.answers = True

    def lost(self) -> None:
        """Note that the connection was open, and that this node has not closed it."""
        self.pause_s = self._limiter.lost(self)

    def leave(self, delay: float | None) -> float | None:
        """
        Note that the handle has nothing open, and would try again in *delay* seconds; None: never.

        Return after how many seconds it may.
        """
        if delay is not None:
            delay, self.pause_s = max(delay, self.pause_s), 0.0
            if self.held_back_as:
                self._limiter.reconnects.note(self.held_back_as)
        self.inside = False
        self.gives_back = delay is None or delay > PERMIT_KEPT_S
        self._limiter.left(self)
        return delay

    def works_again(self) -> asyncio.Future[None] | None:
        """
        Return a future for the handle, which has failed. It is done when the third party works again.

        Return None if other resources at the third party work now: then the fault is the resource's own.
        """
        return self._limiter.works_again(self)

    @property
    def limits(self) -> bool:
        return self._limiter.limits(self.group) or self._limiter.held_back(self.held_back_as)

    async def may_request(self) -> None:
        await self._limiter.may_request(self)

    @property
    def held_back(self) -> bool:
        return self._limiter.held_back(self.group) or self._limiter.held_back(self.held_back_as)

    def hold_back(self, seconds: float | None, reason: str, *, spares_others: bool = False) -> float:
        """
        Hold the third party back for *seconds* on all nodes; return after how many seconds to try again.

        Args:
            seconds: None: the third party named no time. Then the time doubles with each refusal.
            spares_others: With None, hold back only this resource if another one is open at the same third party.
        """
        return self._limiter.hold_back(self, seconds, reason, spares_others=spares_others)

    def note(self, *, works: bool) -> None:
        """Note whether the resource is open."""
        if works != self.works:
            self.works = works
            self._limiter.count_working(self)
        if works:
            self.refused, self.refusals = False, 0
        else:
            self.answers = False


class Limiter:
    """
    Args:
        incarnation: Returns this node's incarnation.
        on_wait: Called with a token when its handle begins to wait; returns whether the handle had a slot for opening.
        on_resume: Called with the token when the wait is over, if the handle had a slot.
        third_party_of: Returns the name under which the third party of a definition is held back; "" for none.

    Attributes:
        holdbacks: The third parties that have asked this node to leave them alone.
        permits: The connections and sessions that the cluster grants to this node.
        reconnects: How often handles were to run again, by the name of the third party.
        refusals: How often a third party has said "not now", by its name.
    """

    def __init__(
        self,
        node: str,
        incarnation: Callable[[], int],
        cluster: Cluster,
        shares: Shares,
        *,
        clock: Clock,
        random: Random,
        on_wait: Callable[[int], bool],
        on_resume: Callable[[int], None],
        third_party_of: Callable[[Definition], str] = lambda definition: "",
    ) -> None:
        self._cluster = cluster
        self._clock = clock
        self._random = random
        self._on_wait = on_wait
        self._on_resume = on_resume
        self._numbers = count()
        self._tasks: asyncio.TaskGroup | None = None
        self._queues: dict[str, GroupQueue] = {}
        self._held_back_queues: dict[str, GroupQueue] = {}
        self._lanes = RequestQueues(self.held_back, clock)
        self._losses = ReconnectSpread(random)
        self._outages = Outages(cluster, clock, third_party_of)
        self._neighbours = HostHealth(cluster, clock, third_party_of)
        self.reconnects = Tally()
        self.refusals = Tally()
        self._requests: dict[str, tuple[asyncio.Lock, TokenBucket]] = {}
        self._gates: dict[int, Gate] = {}
        self._of_group: dict[str, dict[int, Gate]] = {}
        self._working: Counter[str] = Counter()  # by the name under which a third party is held back
        self._counted: set[str] = set()  # groups whose connections are counted
        backoff = partial(Backoff, random, base_s=0.05, cap_s=1.0)
        self.holdbacks = Holdbacks(node, incarnation, cluster, clock=clock, random=random, backoff=backoff())
        self.permits = Permits(
            node, incarnation, cluster, shares, self.holdbacks, self._gates, clock=clock, backoff=backoff
        )

    async def run(self) -> None:
        """Propose permits and holdbacks until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            tasks.create_task(self.permits.run(), name="pydrm permits")
            tasks.create_task(self.holdbacks.run(), name="pydrm holdbacks")
            tasks.create_task(self._outages.run(), name="pydrm outages")

    # --- called by the agent -----------------------------------------------------------------------------------------

    def gate(
        self,
        key: AssignmentKey,
        token: int,
        group: str,
        priority: object,
        held_back_as: str = "",
        *,
        names_group: bool = False,
        waits: bool = False,
    ) -> Gate | None:
        """
        Make the gate of the handle under *token*. Call `forget` in the end.

        *names_group* tells whether the resource itself names its *group*.

        Return None if its resource has neither a group nor a name under which it is held back, and does not wait for
        its former holder.
        """
        if not group and not held_back_as and not waits:
            return None
        priority = priority if isinstance(priority, int) else 0
        own_group = group if names_group and held_back_as and group != host_of(held_back_as) else ""
        gate = Gate(self, key, token, group, priority, held_back_as or group, own_group)
        self._gates[token] = self._of_group.setdefault(group, {})[token] = gate
        return gate

    def note_holder(self, assignment: Assignment) -> None:
        """Note which handle *assignment* shows as the holder's: no other one is open any more."""
        gate = self._gates.get(assignment.holder.token) if assignment.holder is not None else None
        if gate is not None:
            gate.is_holder()

    def forget(self, token: int) -> None:
        """Drop the gate of the handle under *token*: nothing is left of the handle."""
        gate = self._gates.get(token)
        if gate is not None:
            gate.note(works=False)
            self._outages.forget(gate.held_back_as, token)
            del self._gates[token]
            del self._of_group[gate.group][token]
            if not self._of_group[gate.group]:
                del self._of_group[gate.group]

    def changed(self, group: str) -> None:
        """Apply the changed budget of *group*."""
        budget = self._cluster.state.budgets.get(group)
        for queues in (self._queues, self._held_back_queues):
            if group in queues:
                queues[group].wake()
                if budget is None and queues[group].task is None:
                    del queues[group]
        if budget is None:
            self._requests.pop(group, None)
        else:
            for holdback in budget.holdbacks:
                self.holdbacks.heard(group, holdback.duration_ms / 1000, holdback.number)
        if budget is None or not budget.holdbacks:
            self.holdbacks.ended(group)
        if budget is None or not budget.connections:
            self._counted.discard(group)
        elif group not in self._counted:
            self._counted.add(group)
            for gate in self._of_group.get(group, {}).values():
                self.permits.count_if_open(gate)

    # --- what gates call ---------------------------------------------------------------------------------------------

    async def enter(self, gate: Gate, on_wait: Callable[[str], None], on_ready: Callable[[], None]) -> None:
        """See `Gate.enter`."""
        if gate.former is not None:
            await self._until_turn(gate, on_wait, takes_permit=False)
            if gate.overlaps and await self._take_permit(gate):
                return
            if gate.former is not None:
                on_ready()
                had_slot = self._on_wait(gate.token)
                await gate.former
                if had_slot:
                    self._on_resume(gate.token)
            if await self._take_permit(gate):
                return
        if self._may_wait_for(gate.group) or self._may_wait_for(gate.held_back_as):
            await self._until_turn(gate, on_wait, takes_permit=True)

    def _may_wait_for(self, group: str) -> bool:
        """Whether *group* has a budget, a holdback or a queue. Most have none."""
        return group in self._queues or group in self._held_back_queues or self.permits.state_of(group) is not None

    async def _take_permit(self, gate: Gate) -> bool:
        """Take a permit and a session if they are counted, without waiting; return whether the handle may connect."""
        state = self.permits.state_of(gate.group)
        if self.held_back(gate.held_back_as) or (state is not None and state.held_back):
            return False
        if state is None or not (state.budget.connections or state.budget.sessions_per_day):
            return True
        try:
            granted = await self.permits.take_permits([Take(*gate.key, gate.token, gate.group)])
        except DrmError:
            # This node stops, and so does the handle.
            return False
        return granted is not None and gate.token in granted

    async def _until_turn(self, gate: Gate, on_wait: Callable[[str], None], *, takes_permit: bool) -> None:
        """Return when *gate* has had its turn in each queue that it has to pass."""
        line_up = partial(self._line_up, gate, on_wait=on_wait, takes_permit=takes_permit)
        if gate.held_back_as == gate.group:
            await line_up(gate.group, self._queues, self.permits.state_of)
            return
        may_connect = False
        while not may_connect:
            if self.held_back(gate.held_back_as):
                # Others of the group may use its permit meanwhile.
                gate.gives_back = True
                self.left(gate)
            await line_up(gate.held_back_as, self._held_back_queues, self._holdback_state)
            gate.gives_back = False
            may_connect = not gate.group or await line_up(gate.group, self._queues, self.permits.state_of)
            may_connect = may_connect and not self.held_back(gate.held_back_as)

    def _holdback_state(self, name: str) -> GroupState | None:
        """Return the state of third party *name* without the limits of a group that has the same name (rule 5)."""
        if not self.held_back(name):
            return None
        budget = self._cluster.state.budgets.get(name)
        holdbacks = budget.holdbacks if budget is not None else ()
        return GroupState(Budget(name, holdbacks=holdbacks), 1.0, None, held_back=True)

    async def _line_up(
        self,
        gate: Gate,
        group: str,
        queues: dict[str, GroupQueue],
        state_of: StateOf,
        *,
        on_wait: Callable[[str], None],
        takes_permit: bool,
    ) -> bool:
        """
        Return when it is the turn of *gate* in the queue of *group*, which is one of *queues*.

        Return False if its third party is held back by now, under a name that is not *group*.
        """
        queue = queues.get(group)
        if (queue is None or queue.task is None) and state_of(group) is None:
            return True
        if queue is None:
            queue = queues[group] = GroupQueue(group, state_of, self.permits, clock=self._clock, random=self._random)
        done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        number, since = next(self._numbers), self._clock.now()

        def held_back() -> bool:
            return gate.held_back_as != group and self.held_back(gate.held_back_as)

        order = (-gate.priority, gate.refused, number)
        waiter = QueuedHandle(gate.key, gate.token, *order, since, done, on_wait, held_back, takes_permit)
        queue.put(waiter, permitted=not takes_permit or self.permits.has_permit(gate.key, gate.token, group))
        if queue.task is None:
            assert self._tasks is not None
            queue.task = self._tasks.create_task(self._serve(group, queues), name=f"pydrm budget {group}")
        had_slot = self._on_wait(gate.token)
        try:
            may_connect = await done
        finally:
            done.cancel()
            queue.wake()
        if had_slot:
            self._on_resume(gate.token)
        return may_connect

    def count_working(self, gate: Gate) -> None:
        """Count the resource of *gate* as open at its third party, or no longer, as `gate.works` has changed."""
        if self._gates.get(gate.token) is gate:
            before = self._working[gate.held_back_as]
            self._working[gate.held_back_as] += 1 if gate.works else -1
            if not self._working[gate.held_back_as]:
                del self._working[gate.held_back_as]
            if not before or gate.held_back_as not in self._working:
                self._outages.note(gate.held_back_as, works=gate.works, answers=gate.answers)

    def works_again(self, gate: Gate) -> asyncio.Future[None] | None:
        """See `Gate.works_again`."""
        if not gate.held_back_as or self._working[gate.held_back_as]:
            return None
        return self._outages.wait(gate.held_back_as, gate.token)

    def lost(self, gate: Gate) -> float:
        """Note that the third party of *gate* lost its connection; return the least time before the next one."""
        return self._losses.pause_s(gate.held_back_as, self._clock.now(), self._working[gate.held_back_as])

    async def _serve(self, group: str, queues: dict[str, GroupQueue]) -> None:
        queue = queues[group]
        try:
            await queue.serve()
        finally:
            queue.task = None
            # With a budget, the empty queue stays: its allowance remembers the last connections.
            if group not in self._cluster.state.budgets:
                del queues[group]

    def limits(self, group: str) -> bool:
        """Whether *group* has a budget or is held back."""
        return group in self._cluster.state.budgets or self.holdbacks.runs(group)

    async def may_request(self, gate: Gate) -> None:
        """Return when this node may send one more request for the resource of *gate*. First come, first served."""
        while True:
            await self._lanes.until_not_held_back(gate.held_back_as)
            if gate.group:
                await self._within_rate(gate.group)
            if not self.held_back(gate.held_back_as):
                return

    async def _within_rate(self, group: str) -> None:
        if self.permits.state_of(group) is None:
            return
        lock, allowance = self._requests.setdefault(group, (asyncio.Lock(), TokenBucket()))
        async with lock:
            since = self._clock.now()
            while (state := self.permits.state_of(group)) is not None:
                now = self._clock.now()
                wait_s = inf if state.held_back else 0.0
                if not wait_s and state.budget.requests_per_s:
                    wait_s = allowance.wait_s(now, state.budget.requests_per_s * state.share)
                    if not wait_s:
                        allowance.take()
                if not wait_s:
                    return
                await self._clock.sleep(min(wait_s, poll_s(now - since)))
            self._requests.pop(group, None)

    def left(self, gate: Gate) -> None:
        """Give back the permit of *gate* if its handle waits too long to keep it."""
        assignment = self._cluster.state.assignments.get(gate.key)
        if assignment is not None:
            self.permits.give_back_unused(assignment)

    def held_back(self, group: str) -> bool:
        """Whether *group* is held back now."""
        budget = self._cluster.state.budgets.get(group)
        return (budget is not None and bool(budget.holdbacks)) or self.holdbacks.runs(group)

    def hold_back(self, gate: Gate, seconds: float | None, reason: str, *, spares_others: bool) -> float:
        """See `Gate.hold_back`."""
        name = gate.held_back_as
        gate.refused = True
        self.refusals.note(name)
        if seconds is not None:
            self.holdbacks.begin(name, seconds, reason)
            if gate.own_group:
                self.holdbacks.begin(gate.own_group, seconds, reason)
            return seconds
        if not self.held_back(name):
            if spares_others and (self._working[name] > gate.works or self._neighbours.work(name, gate.key[0])):
                gate.refusals += 1
                return default_backoff_s(gate.refusals - 1, self._random)
            self.holdbacks.begin_untold(name, reason)
        left_s = self.holdbacks.left_s(name)
        if gate.own_group and not self.held_back(gate.own_group):
            self.holdbacks.begin(gate.own_group, left_s, reason)
        return max(left_s - _BEFORE_THE_END_S, _BEFORE_THE_END_S)
