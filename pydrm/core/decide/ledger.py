"""
Decisions about events and deliveries.

    Rule 1.  An event is matched against the subscriptions once, when it is published.
    Rule 2.  A delivery is claimed before each attempt. The claim has the holder's fencing token and the attempt number.
             So if two nodes claim the same attempt, only one succeeds.
    Rule 3.  Only the node that claimed an attempt knows its outcome. So its settlement is accepted even after it has
             released the subscription, unless another claim was granted in the meantime.
    Rule 4.  If a claim is never settled, because its holder died or restarted, the next claim is a new attempt. If
             either claim has `once` set, the delivery becomes a dead letter instead.
    Rule 5.  Storage is bounded. `ledger_draft` describes how a full store makes room. The backlog of each subscription
             is bounded too, and excess deliveries become dead letters immediately.
"""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from pydrm.core.commands.ledger import (
    Claim,
    ClaimDeliveries,
    ForgetPublished,
    Publish,
    Publisher,
    ReplayDeliveries,
    SettleDeliveries,
    Settlement,
    Verdict,
)
from pydrm.core.decide.decision import Decision, current, refused
from pydrm.core.decide.ledger_draft import LedgerDraft
from pydrm.core.decide.protocol import in_force
from pydrm.core.state.answers import Done, Reason, Refused
from pydrm.core.state.changes import Change
from pydrm.core.state.indexes.topics import topic_problem
from pydrm.core.state.ledger_changes import (
    CleanupDone,
    EventKept,
    IdForgotten,
    IdRemembered,
)
from pydrm.core.state.records import events
from pydrm.core.state.records.assignments import Holder, Phase
from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX
from pydrm.core.state.records.events import Delivery, DeliveryState, Event, Published
from pydrm.core.state.state import State

# Deliveries store these strings, so they are in the digest and must not change: see `protocol`, rule 4.
UNKNOWN = "unknown: whoever tried it did not say what became of it"
BEHIND = f"the subscription had {events.BACKLOG_MAX} others to deliver already"

_FORGETS_MAX = 1000


def decide_publish(state: State, command: Publish) -> Decision:
    problem = _problem(command)
    if problem:
        return refused(Reason.INVALID, problem)
    if command.by is not None and not _holds(state, command.by):
        return refused(Reason.STALE, f"{command.by.resource} is not held under token {command.by.token} any more")
    ledger = state.ledger
    old = ledger.published.get(command.id)
    if old is not None:
        return Decision(Done(created=old.matched, unchanged=1))
    # Subscriptions that are being removed count too: excluding them could mean scanning up to a million.
    matched = ledger.topics.match(command.topic, fanout_max(state))
    if matched is None:
        detail = f"more subscriptions want {command.topic} than one event may be for: {fanout_max(state)}"
        return refused(Reason.INVALID, detail)
    wanted = [name for name in matched if _gets_events(state, name)]
    draft = LedgerDraft(state)
    number = draft.number()
    if wanted:
        make_room = draft.make_room_fairly if in_force(state.settings, 3) else draft.make_room
        full = make_room(len(command.payload), len(wanted))
        if full:
            return refused(Reason.FULL, full)
        draft.changes.append(EventKept(Event(number, command.id, command.topic, command.payload, command.content_type)))
    for name in wanted:
        delivery = Delivery(name, number)
        if ledger.backlog(name) < events.BACKLOG_MAX:
            draft.change(delivery)
        else:
            draft.kill(delivery, BEHIND)
    if command.known:
        draft.changes.append(IdRemembered(Published(command.id, number, len(wanted))))
        if len(ledger.published) >= events.PUBLISHED_MAX:
            draft.changes.append(IdForgotten(next(iter(ledger.published))))
    return Decision(Done(created=len(wanted)), tuple(draft.changes))


def fanout_max(state: State) -> int:
    """Return the most subscriptions that one event may match."""
    return events.FANOUT_HARD_MAX if in_force(state.settings, 3) else events.FANOUT_MAX


def decide_claim(state: State, command: ClaimDeliveries) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Refused):
        return Decision(node)
    draft = LedgerDraft(state)
    for claim in command.claims:
        _claim_one(state, draft, command.node, command.incarnation, claim)
    return Decision(Done(), tuple(draft.changes))


def _claim_one(state: State, draft: LedgerDraft, node: str, incarnation: int, claim: Claim) -> None:
    delivery = draft.delivery((claim.resource, claim.event))
    if delivery is None or delivery.state is DeliveryState.DEAD or claim.attempt != delivery.attempt + 1:
        return
    assignment = state.assignments.get((claim.resource, claim.slot))
    if assignment is None or assignment.phase not in (Phase.HELD, Phase.OPENING):
        return
    holders = (assignment.holder, assignment.target)
    if not any(_is(holder, node, incarnation, claim.token) for holder in holders):
        return
    if delivery.state is DeliveryState.CLAIMED:
        mine = delivery.token == claim.token
        if not mine and any(_is(h, delivery.node, delivery.incarnation, delivery.token) for h in holders):
            return  # with overlap there are two holders, and the other may be sending it
        if delivery.once or claim.once:
            draft.kill(delivery, UNKNOWN)
            return
    draft.change(
        replace(
            delivery,
            state=DeliveryState.CLAIMED,
            attempt=claim.attempt,
            node=node,
            incarnation=incarnation,
            token=claim.token,
            once=claim.once,
            delay_ms=0,
            number=0,
        )
    )


def decide_settle(state: State, command: SettleDeliveries) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Refused):
        return Decision(node)
    draft = LedgerDraft(state)
    for settlement in command.settlements:
        delivery = draft.delivery((settlement.resource, settlement.event))
        if delivery is not None and _may_settle(delivery, command, settlement):
            if settlement.early and in_force(state.settings, 3):
                delivery = replace(delivery, series=delivery.series + 1)
            _settle_one(state, draft, delivery, settlement)
    return Decision(Done(), tuple(draft.changes))


def _may_settle(delivery: Delivery, command: SettleDeliveries, settlement: Settlement) -> bool:
    """Return whether the settlement belongs to the latest claim (rule 3)."""
    claimed = (delivery.state, delivery.node, delivery.incarnation, delivery.token, delivery.attempt)
    return claimed == (
        DeliveryState.CLAIMED,
        command.node,
        command.incarnation,
        settlement.token,
        settlement.attempt,
    )


def _settle_one(state: State, draft: LedgerDraft, delivery: Delivery, settlement: Settlement) -> None:
    match settlement.verdict:
        case Verdict.DELIVERED:
            draft.drop(delivery.key)
        case Verdict.AGAIN:
            draft.change(
                Delivery(
                    delivery.resource,
                    delivery.event,
                    attempt=delivery.attempt,
                    delay_ms=max(settlement.delay_ms, 0),
                    reason=settlement.reason[:REASON_CHARACTERS_MAX],
                    series=delivery.series,
                    number=draft.number() if settlement.delay_ms > 0 and in_force(state.settings, 3) else 0,
                )
            )
        case Verdict.DEAD:
            draft.kill(delivery, settlement.reason)


def decide_replay(state: State, command: ReplayDeliveries) -> Decision:
    draft = LedgerDraft(state)
    replayed = 0
    for key in command.deliveries:
        delivery = draft.delivery(key)
        if delivery is not None and delivery.state is DeliveryState.DEAD:
            replayed += 1
            attempt = delivery.attempt
            draft.change(Delivery(*key, attempt=attempt, reason=delivery.reason, series=attempt))
    return Decision(Done(updated=replayed), tuple(draft.changes))


def decide_forget(state: State, command: ForgetPublished) -> Decision:
    oldest = islice(state.ledger.published.values(), _FORGETS_MAX)
    over = [published.id for published in oldest if published.number <= command.through]
    if not over:
        return refused(Reason.STALE, f"no id is left up to number {command.through}")
    return Decision(Done(removed=len(over)), tuple([IdForgotten(id) for id in over]))


def clear(state: State, limit: int) -> list[Change]:
    """Drop the references of one `Cleanup`. This is one of the stages that run after a command."""
    if not state.ledger.cleanups:
        return []
    return [CleanupDone(number) for number in islice(state.ledger.cleanups, 1)]


def _problem(command: Publish) -> str:
    if not 0 < len(command.id) <= events.EVENT_ID_CHARACTERS_MAX:
        return f"an event's id has 1 to {events.EVENT_ID_CHARACTERS_MAX} characters, not {len(command.id)}"
    if len(command.payload) > events.PAYLOAD_BYTES_MAX:
        return f"the payload has {len(command.payload)} bytes, more than {events.PAYLOAD_BYTES_MAX}"
    wrong = topic_problem(command.topic)
    return f"the topic {command.topic[:100]!r} {wrong}" if wrong else ""


def _holds(state: State, by: Publisher) -> bool:
    assignment = state.assignments.get((by.resource, by.slot))
    if assignment is None:
        return False
    return any(holder is not None and holder.token == by.token for holder in (assignment.holder, assignment.target))


def _gets_events(state: State, name: str) -> bool:
    """Return whether the subscription gets new events. One that is being removed does not, unless it was re-added."""
    record = state.records[name]
    return record.following is not None or state.assignments[name, 0].phase is not Phase.REMOVING


def _is(holder: Holder | None, node: str, incarnation: int, token: int) -> bool:
    return holder is not None and (holder.node, holder.incarnation, holder.token) == (node, incarnation, token)
