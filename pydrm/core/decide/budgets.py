"""
Decisions about budgets: cluster-wide limits on a group of resources that use the same third party.

    Rule 1.  Connections and sessions per day are granted in log order. The response to `TakePermits` lists the
             resources for which none is left. Rates are handled in `agent.budgets`.
    Rule 2.  A permit is part of a `Holder` and ends with it: when the node releases the resource, when its lease
             expires, or when a force-released handle is known to be closed.
    Rule 3.  Setting or lowering a limit closes no connection. Every open connection gets a permit, even above the
             limit. New connections get none until there is room.
    Rule 4.  A day is the last 24 full hours plus the current one. `EndHour` is never proposed before an hour has
             passed. So no 24-hour window has more sessions than the limit.
    Rule 5.  If several cooldowns overlap, the last to end applies. Which one that is depends on when each
             was applied, so a cooldown is dropped only if another is certain to outlast it.
    Rule 6.  If the next holder may have to wait before it connects, the resource stays open in the meantime
             (`may_wait_to_connect`). The next holder is chosen first, as with overlap, and reports when it is ready.
             A holder can also ask for this after its move has begun (`decide_postpone`). A resource that is not open
             moves at once.
    Rule 7.  Third parties that limit by IP address need a per-node limit. Placement prefers nodes with room. A resource
             moves off a full node if another node has room.
    Rule 8.  A budget that a node sets from its configuration counts as configured, until a call changes or removes it.
             `decide.configured` applies the edits of such budgets. Since protocol 10.

In rule 6, a holder cannot ask before protocol 9, and a resource that is not open waits too before protocol 3.
"""

from collections import Counter
from math import isfinite
from zlib import crc32

from msgspec.structs import replace

from pydrm.core.commands.budgets import EndHoldback, EndHour, HoldBack, ReturnPermits, SetBudget, Take, TakePermits
from pydrm.core.decide.decision import Decision, current, rejected
from pydrm.core.decide.draft import Draft
from pydrm.core.decide.handoff import Trigger
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.core.state.changes import BudgetChanged, BudgetDropped, BudgetOriginChanged, Cause, Change
from pydrm.core.state.records.assignments import Assignment, Holder, Phase
from pydrm.core.state.records.budgets import CONNECTIONS_MAX, Budget, Cooldown
from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State

GROUP_CHARACTERS_MAX = 256
COOLDOWN_MS_MAX = 24 * 3600 * 1000
SESSION_HOURS = 25

# Additional cooldowns come only from requests that were in flight when the first was applied.
_COOLDOWNS_MAX = 8


def may_wait_to_connect(state: State, group: str) -> bool:
    """Return whether *group* is in a cooldown, or has a limit on connects or sessions (rule 6)."""
    if not protocol_active(state.settings, Since.NEXT_HOLDER_WAITS):
        return False
    budget = state.budgets.get(group) if group else None
    if budget is not None and (budget.connects_per_s or budget.sessions_per_day):
        return True
    # The third party of a resource without a group is unknown here, so any cooldown counts.
    return group in state.in_cooldown if group else bool(state.in_cooldown)


def has_limits(state: State, budget: SetBudget) -> bool:
    """Return whether the group of *budget* has exactly its limits, and any at all. Thread-safe."""
    old, per_node = state.budgets.get(budget.group), state.per_node.get(budget.group, 0)
    if old is None or not old.limits or per_node != budget.connections_per_node:
        return False
    limits = (old.connects_per_s, old.connections, old.requests_per_s, old.sessions_per_day)
    return limits == _limits(budget, per_node)


def _limits(budget: SetBudget, per_node: int) -> tuple[float, int, float, int]:
    """Return the limits as a `Budget` stores them. Connections are counted even if only *per_node* limits them."""
    connections = budget.connections or (CONNECTIONS_MAX if per_node else 0)
    return (budget.connects_per_s, connections, budget.requests_per_s, budget.sessions_per_day)


def decide_set_budget(state: State, command: SetBudget, *, from_config: bool = False) -> Decision:
    if not 1 <= len(command.group) <= GROUP_CHARACTERS_MAX:
        return rejected(Reason.INVALID, f"the name of a group has 1 to {GROUP_CHARACTERS_MAX} characters")
    per_node = command.connections_per_node if protocol_active(state.settings, Since.CONNECTIONS_PER_NODE) else 0
    limits = _limits(command, per_node)
    if not all(isfinite(limit) and limit >= 0 for limit in (*limits, per_node)):
        return rejected(Reason.INVALID, f"a limit of {command.group} is no number from 0 up")
    old = state.budgets.get(command.group)
    if command.if_absent and old is not None and old.limits:
        return Decision(Done(unchanged=1))
    new = Budget(command.group, *limits, cooldowns=old.cooldowns if old is not None else ())
    if new.sessions_per_day:
        draft = Draft(state)
        counted = old is not None and old.hour
        new = replace(new, hour=old.hour if old is not None and counted else draft.number())
        new = replace(new, sessions=old.sessions if old is not None and counted else (0,))
    is_same = new == old and per_node == state.per_node.get(command.group, 0)
    if is_same or (old is None and not new.limits):
        return Decision(Done(unchanged=1))
    is_configured = new.limits and (from_config or command.if_absent)
    origin = record_origin(state, command.group, is_configured=is_configured)
    return Decision(Done(updated=1), (_kept(new, per_node), *origin))


def record_origin(state: State, group: str, *, is_configured: bool) -> tuple[Change, ...]:
    """Return the change, if one is needed, that records whether a configuration decides about *group* (rule 8)."""
    was_configured = group in state.configured_budgets
    if is_configured == was_configured or not protocol_active(state.settings, Since.CONFIGURED_BUDGETS):
        return ()
    return (BudgetOriginChanged(group, is_configured),)


def decide_take(state: State, command: TakePermits) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    draft = Draft(state)
    grants = _Grants(state)
    candidates: Candidates | None = None
    missing = []
    for take in command.takes:
        held = draft.held_by((node.name, node.incarnation), (take.resource, take.slot), take.token)
        if held is None or held[1] in held[0].excluded or not grants.grant(held[1], take):
            missing.append(take.resource)
            if held is not None and held[1] is held[0].holder and grants.is_full(take.group, node.name):
                candidates = candidates or Candidates(state)
                _move_off_full_node(draft, candidates, held[0], node.name)
        elif grants.limits_connections(take.group):
            # Each grant is counted, so that a return of an earlier one is recognized and ignored.
            assignment, holder = held
            permitted = replace(holder, permit=take.group, permitted=holder.permitted + 1)
            _put(draft, assignment, holder, permitted)
    return Decision(Done(missing=tuple(missing)), (*draft.changes, *grants.changes()))


def _move_off_full_node(draft: Draft, candidates: Candidates, assignment: Assignment, full: str) -> None:
    """Move *assignment* off a node that is at its connection limit, if another node has room (rule 7)."""
    excluded = (*candidates.excluded_or_tried(assignment), full)
    with_room = [
        name for name in candidates.nodes if name not in excluded and candidates.room(assignment.group, name) > 0
    ]
    if with_room and assignment.phase is Phase.HELD:
        candidates.reserve_capacity(assignment.group, with_room[0])
        draft.apply_trigger(assignment.key, Trigger.MOVED, Cause.FULL)


def decide_return(state: State, command: ReturnPermits) -> Decision:
    """Return permits to their budgets. Permits that have already ended are ignored."""
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    draft = Draft(state)
    for given in command.returns:
        held = draft.held_by((node.name, node.incarnation), (given.resource, given.slot), given.token)
        if held is not None and held[1].permit and held[1].permitted == given.permitted:
            _put(draft, *held, replace(held[1], permit=""))
    return Decision(Done(), tuple(draft.changes))


def decide_start_cooldown(state: State, command: HoldBack) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    if not 1 <= len(command.group) <= GROUP_CHARACTERS_MAX:
        return rejected(Reason.INVALID, f"the name of a group has 1 to {GROUP_CHARACTERS_MAX} characters")
    if not 0 < command.duration_ms <= COOLDOWN_MS_MAX:
        return rejected(Reason.INVALID, f"{command.group} can be held back for up to {COOLDOWN_MS_MAX} ms")
    budget = state.budgets.get(command.group) or Budget(command.group)
    duration_ms = command.duration_ms
    if len(budget.cooldowns) == _COOLDOWNS_MAX:
        duration_ms = max(duration_ms, budget.cooldowns[-1].duration_ms)
    new = Cooldown(Draft(state).number(), duration_ms, command.reason[:REASON_CHARACTERS_MAX])
    # Every node applied the older cooldowns before this one. So those with a duration up to this one end sooner.
    longer = tuple(cooldown for cooldown in budget.cooldowns if cooldown.duration_ms > duration_ms)
    return Decision(Done(number=new.number), (BudgetChanged(replace(budget, cooldowns=(*longer, new))),))


def decide_end_cooldown(state: State, command: EndHoldback) -> Decision:
    budget = state.budgets.get(command.group)
    cooldowns = budget.cooldowns if budget is not None else ()
    left = tuple(cooldown for cooldown in cooldowns if cooldown.number != command.number)
    if budget is None or left == cooldowns:
        return rejected(Reason.STALE, f"{command.group} is not held back by {command.number}")
    return Decision(Done(), (_kept(replace(budget, cooldowns=left)),))


def decide_end_hour(state: State, command: EndHour) -> Decision:
    budget = state.budgets.get(command.group)
    if budget is None or not budget.hour or budget.hour != command.hour:
        return rejected(Reason.STALE, f"hour {command.hour} of {command.group} does not run")
    sessions = (0, *budget.sessions)[:SESSION_HOURS]
    return Decision(Done(), (BudgetChanged(replace(budget, sessions=sessions, hour=Draft(state).number())),))


class _Grants:
    """Tracks the permits and sessions that one command takes from the budgets."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._budgets: dict[str, Budget] = {}
        self._permits: dict[str, int] = {}
        self._permits_at: Counter[tuple[str, str]] = Counter()

    def limits_connections(self, group: str) -> bool:
        budget = self._budget(group)
        return budget is not None and budget.connections > 0

    def grant(self, holder: Holder, take: Take) -> bool:
        """Return whether *holder* may connect. If so, count its session and its connection."""
        budget = self._budget(take.group)
        if budget is None:
            return True
        new = budget.connections > 0 and holder.permit != take.group
        is_full = new and self.is_full(take.group, holder.node)
        permits = self._permits.get(take.group, self._state.index.permits.get(take.group, 0))
        if not take.opened:
            if budget.cooldowns or not budget.sessions_left or is_full or (new and permits >= budget.connections):
                return False
            if budget.sessions_per_day:
                now, *before = budget.sessions
                self._budgets[take.group] = replace(budget, sessions=(now + 1, *before))
        if new:
            self._permits[take.group] = permits + 1
            self._permits_at[take.group, holder.node] += 1
        return True

    def is_full(self, group: str, node: str) -> bool:
        """Return whether *node* has reached the per-node connection limit of *group*."""
        limit = self._state.per_node.get(group)
        granted = self._state.index.permits_at.get((group, node), 0) + self._permits_at[group, node]
        return limit is not None and granted >= limit

    def changes(self) -> list[Change]:
        return [BudgetChanged(budget) for budget in self._budgets.values()]

    def _budget(self, group: str) -> Budget | None:
        return self._budgets.get(group) or self._state.budgets.get(group)


def _put(draft: Draft, assignment: Assignment, old: Holder, new: Holder) -> None:
    if old is assignment.holder:
        draft.change(replace(assignment, holder=new), Cause.PERMITTED)
    elif old is assignment.target:
        draft.change(replace(assignment, target=new), Cause.PERMITTED)
    else:
        excluded = tuple(new if other is old else other for other in assignment.excluded)
        draft.change(replace(assignment, excluded=excluded), Cause.PERMITTED)


def _kept(budget: Budget, per_node: int | None = None) -> Change:
    return BudgetChanged(budget, per_node) if budget.limits or budget.cooldowns else BudgetDropped(budget.group)


def cooldown_name(resource: str, third_party: str) -> str:
    """
    Return the name of a resource's own cooldown, or of the wide one for "*". It applies only at *third_party*.

    A name that is too long is truncated, and `split_cooldown_name` then no longer returns its parts.
    """
    name = f"{resource}@{third_party}"
    if len(name) > GROUP_CHARACTERS_MAX:
        return f"{name[: GROUP_CHARACTERS_MAX - 9]}~{crc32(name.encode()):08x}"
    return name
