"""
`LeaderDuties`: the duties of the leader for the whole cluster. Sans I/O; on the engine's thread.

The leader

- forms the cluster, and ends its recovery;
- ends leases that were not renewed, quarantines, holdbacks and hours of sessions, and has old event ids forgotten;
- has nodes get their share of the resources, and goes on with placement where the last step stopped.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Protocol

from pydrm.agent.leader.budgets import BudgetWatch
from pydrm.agent.leader.leases import LeaseWatch
from pydrm.agent.leader.published import PublishedWatch
from pydrm.agent.leader.quarantines import QuarantineWatch
from pydrm.agent.leader.rebalancing import EvennessWatch
from pydrm.core.commands.ledger import ForgetPublished
from pydrm.core.commands.nodes import Expire
from pydrm.core.commands.request import Command, Request
from pydrm.core.commands.resources import Place
from pydrm.core.commands.settings import EndRecovery, Form
from pydrm.core.decide.placement.placement import unfinished
from pydrm.core.decide.recovery import longest_lease_s
from pydrm.core.decide.timeline import Ages
from pydrm.core.machine import Outcome
from pydrm.core.state.answers import Refused
from pydrm.core.state.changes import Change, Defined
from pydrm.core.state.state import State
from pydrm.engine import Membership, RaftStatus
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.agent.leading")

_FORM_AGAIN_S = 0.5
_END_RECOVERY_AGAIN_S = 0.5
_END_RECOVERY_LATER_S = 0.1
_PLACE_AGAIN_S = 0.5
# A step of placement is slow if applying it takes this part of the ttl.
_SLOW_STEP = 1 / 15


class Duty(Protocol):
    """
    Something that the leader ends for the whole cluster when its time is over, such as a lease or a quarantine.

    Every node notes the times, because any node may be the next leader.
    """

    @property
    def next_at(self) -> float:
        """When `due` may return something next, or earlier."""

    def note(self, change: Change, now: float) -> None:
        """Note a change that was applied at *now*; changes that belong to other duties are ignored."""

    def restored(self, state: State, now: float) -> None:
        """Go on with *state*, read from a snapshot at *now*. Everything that was known keeps its time."""

    def due(self, now: float, leads_since: float | None) -> Iterable[Command]:
        """Return the commands to propose now; none if *leads_since* is None, because this node does not lead."""


class LeaderDuties:
    """All duties of the leader. Every node has them and notes each change, whether it leads or not."""

    def __init__(self, lease_ttl_ms: int, even_after_s: float) -> None:
        self._lease_ttl_ms = lease_ttl_ms
        self._evenness = EvennessWatch(even_after_s)
        self._published = PublishedWatch()
        self._budgets = BudgetWatch()
        self._quarantines = QuarantineWatch()
        self._duties: tuple[Duty, ...] = (LeaseWatch(), self._quarantines, self._budgets, self._published)
        self._leads = False
        self._form_at = float("-inf")
        self._end_recovery_at = float("-inf")
        self._looked_for_work_at = -1
        self._place_at = float("-inf")  # The last Place is applied or lost by then.
        self._rests_until = float("-inf")

    def note(self, change: Change, now: float) -> None:
        """Note a change that was applied at *now*. Changes of assignments need not come here."""
        for duty in self._duties:
            duty.note(change, now)
        self._evenness.note(change, now)

    def note_defined(self, change: Defined, now: float) -> None:
        """Do the same as `note`, in less time: thousands of definitions come at once, and matter to one duty."""
        self._quarantines.note(change, now)

    def applied(self, request: Request, outcome: Outcome) -> None:
        """Note the outcome of *request*, after all its changes."""
        if isinstance(request.command, Place):
            self._place_at = float("-inf")
        elif isinstance(request.command, ForgetPublished) and isinstance(outcome.answer, Refused):
            self._published.forgot(request.command.through)

    def note_step(self, began: float, now: float, lease_ttl_s: float) -> None:
        """
        Note that this node has applied a step of placement from *began* until *now*.

        After a slow step the next one waits as long again. A renewal passes several turns of two engines, and on a
        crowded machine it would wait for a step at each of them.
        """
        if now - began > _SLOW_STEP * lease_ttl_s:
            self._rests_until = now + min(now - began, _PLACE_AGAIN_S)

    def restored(self, state: State, now: float) -> None:
        """Go on with *state*, which was read from a snapshot at *now*."""
        for duty in self._duties:
            duty.restored(state, now)
        self._evenness.restored(state, now)

    def resume(self, state: State, ages: Ages, now: float) -> None:
        """Shorten the long timers to what is left of them; see `resuming`. Leases are never shortened."""
        for watch in (self._quarantines, self._budgets, self._published):
            watch.resume(state, ages, now)

    def due(self, now: float, status: RaftStatus, state: State, membership: Membership) -> Iterator[Command]:
        """Yield the commands that this node is to propose now; none unless it leads."""
        self._leads = status.leads_since is not None
        if status.leads_since is None:
            return
        yield from self._form(now, state, membership)
        yield from self._end_recovery(now, status.leads_since, state)
        for duty in self._duties:
            for command in duty.due(now, status.leads_since):
                if isinstance(command, Expire):
                    _log.info(
                        "the lease of %s ended without renewal",
                        command.node,
                        extra=event("node.lease_ended", node=command.node),
                    )
                yield command
        yield from self._budgets.replacements(now, state.nodes.get(status.leader or ""), state)
        yield from self._evenness.due(now, status.leads_since, state)
        yield from self._go_on(now, status, state)

    @property
    def next_at(self) -> float:
        """When a duty may next have something to end; never while this node does not lead."""
        if not self._leads:
            return math.inf
        return min(duty.next_at for duty in self._duties)

    def _form(self, now: float, state: State, membership: Membership) -> Iterator[Command]:
        if state.settings is None and now - self._form_at >= _FORM_AGAIN_S:
            self._form_at = now
            yield Form(membership.cluster_id, membership.voters, self._lease_ttl_ms)

    def _end_recovery(self, now: float, leads_since: float, state: State) -> Iterator[Command]:
        settings = state.settings
        if settings is None or not settings.recovering:
            return
        # The lost log may have had a lease in it. After this time it is over for its node too, by the rule in `lease`.
        wait_s = longest_lease_s(state) + _END_RECOVERY_LATER_S
        if now - leads_since >= wait_s and now - self._end_recovery_at >= _END_RECOVERY_AGAIN_S:
            self._end_recovery_at = now
            _log.info(
                "recovered as cluster %s; from now on resources are assigned again",
                settings.cluster_id,
                extra=event("cluster.recovered"),
            )
            yield EndRecovery(settings.cluster_id)

    def _go_on(self, now: float, status: RaftStatus, state: State) -> Iterator[Command]:
        """
        Propose the next step of placement, if there is one and no other is in the log.

        One step takes tens of milliseconds to apply, and a renewal behind it in the log waits for that. If each applied
        command led to another step, steps would pile up. After a failover of tens of thousands of resources, the nodes
        that take over would then lose their leases too, and the log would have no room for requests.
        """
        if now < max(self._place_at, self._rests_until) or status.applied == self._looked_for_work_at:
            return
        self._looked_for_work_at = status.applied
        if unfinished(state):
            self._place_at = now + _PLACE_AGAIN_S
            yield Place()
