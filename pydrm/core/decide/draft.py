"""Collects the changes of a decision before they are written."""

from msgspec.structs import replace

from pydrm.core.decide.handoff import Context, Trigger, after
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.core.state.changes import (
    AssignmentChanged,
    AssignmentDropped,
    BudgetChanged,
    BudgetDropped,
    Cause,
    Change,
    CheckpointDropped,
    CheckpointKept,
    CheckpointSaved,
    Defined,
    FailingChanged,
    KeptDropped,
    MessagesDropped,
    Undefined,
)
from pydrm.core.state.event_store import CLEANUP_EVENTS_MAX
from pydrm.core.state.event_store_changes import OffloadEnded, SubscriptionEnded
from pydrm.core.state.records.assignments import Assignment, AssignmentKey, Holder, Phase
from pydrm.core.state.records.budgets import split_cooldown_name
from pydrm.core.state.records.checkpoints import Checkpoint, KeptCheckpoint
from pydrm.core.state.records.definitions import Definition, Record
from pydrm.core.state.records.failures import Failing
from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.state.records.requirements import Requirements
from pydrm.core.state.state import State


class Draft:
    """
    The pending changes of one decision.

    Reads see the state with these changes applied. The state itself is not modified.

    Attributes:
        changes: The changes, in write order.
    """

    def __init__(self, state: State) -> None:
        self.changes: list[Change] = []
        self._state = state
        self._next_number = state.next_number
        self._assignments: dict[AssignmentKey, Assignment | None] = {}
        self._records: dict[str, Record | None] = {}
        self._checkpoints: dict[AssignmentKey, Checkpoint | None] = {}
        self._kept: dict[str, KeptCheckpoint | None] = {}
        self._failing: dict[str, Failing | None] = {}
        self._ended: dict[str, None] = {}
        self._without_messages: set[str] = set()
        self._own_cooldowns: dict[str, list[str]] | None = None

    def number(self) -> int:
        """Allocate a new fencing token, ticket or revision."""
        self._next_number += 1
        return self._next_number - 1

    def protocol_active(self, protocol: int) -> bool:
        return protocol_active(self._state.settings, protocol)

    def assignment(self, key: AssignmentKey) -> Assignment | None:
        return self._assignments[key] if key in self._assignments else self._state.assignments.get(key)

    def held_by(self, by: Incarnation, key: AssignmentKey, token: int) -> tuple[Assignment, Holder] | None:
        """Return the assignment and the holder with *token*, if that holder is incarnation *by*."""
        assignment = self.assignment(key)
        holder = assignment.holder_under(token) if assignment is not None else None
        if assignment is None or holder is None or not _is(holder, by):
            return None
        return assignment, holder

    def record(self, resource: str) -> Record | None:
        return self._records[resource] if resource in self._records else self._state.records.get(resource)

    def needs(self, resource: str) -> Requirements:
        """Return the requirements that a node must meet to hold *resource*, which must be defined."""
        record = self.record(resource)
        assert record is not None
        return self._state.requirements(record.definition)

    def checkpoint(self, key: AssignmentKey) -> Checkpoint | None:
        return self._checkpoints[key] if key in self._checkpoints else self._state.checkpoints.get(key)

    def failing(self, resource: str) -> Failing | None:
        return self._failing[resource] if resource in self._failing else self._state.failing.get(resource)

    def set_failing(self, resource: str, failing: Failing | None) -> None:
        if failing != self.failing(resource):
            self._failing[resource] = failing
            self.changes.append(FailingChanged(resource, failing))

    @property
    def touches_assignments(self) -> bool:
        return bool(self._assignments)

    def touched(self, key: AssignmentKey) -> bool:
        return key in self._assignments

    def define(self, record: Record) -> None:
        old = self.record(record.definition.id)
        if (
            old is not None
            and old.revision != record.revision
            and (old.following or old.definition != record.definition)
        ):
            self._end_own_cooldowns(old.definition)
        # Rule 3 of `message_handover`.
        if old is not None and (old.revision != record.revision or record.definition.overlap):
            self._drop_messages(record.definition.id, Cause.UPDATED)
        elif record.suspension is not None:
            self._drop_messages(record.definition.id, Cause.SUSPENDED)
        self._records[record.definition.id] = record
        self.changes.append(Defined(record))
        if not (record.following or record.definition).topics:
            self._end_subscription(record.definition.id)

    def add_again(self, record: Record, definition: Definition) -> None:
        """
        Make *definition* the pending one of a resource that is being removed. Since protocol 10.

        It doesn't inherit a pause. Its revision tells a checkpoint that is set for it from that of the former one.
        """
        self.define(replace(record, following=definition, revision=self.number(), suspension=None))

    def is_removed(self, resource: str) -> bool:
        """Return whether an operator's command treats *resource* as absent. Before protocol 10, a pending one is."""
        record, assignment = self.record(resource), self.assignment((resource, 0))
        if record is None or assignment is None:
            return True
        return assignment.phase is Phase.REMOVING and not self._has_pending(record)

    def _has_pending(self, record: Record) -> bool:
        return record.following is not None and self.protocol_active(Since.PENDING_DEFINITIONS)

    def change(self, assignment: Assignment, cause: Cause) -> None:
        self._assignments[assignment.key] = assignment
        self.changes.append(AssignmentChanged(assignment, cause))

    def apply_trigger(
        self, key: AssignmentKey, trigger: Trigger, cause: Cause, *, target: Holder | None = None
    ) -> bool:
        """Apply *trigger* to an assignment using the handoff table, and return whether it changed."""
        old = self.assignment(key)
        record = self.record(key[0])
        assert old is not None and record is not None
        if trigger is Trigger.REMOVED:
            self._end_subscription(key[0])
            self.set_failing(key[0], None)
            self._drop_messages(key[0], Cause.REMOVED)
        if trigger in (Trigger.HOLDER_DIES, Trigger.FORCED):
            self.keep_watermark(key, old.holder)
        elif trigger is Trigger.TARGET_DIES:
            self.keep_watermark(key, old.target)
        definition = record.following or record.definition
        context = Context(
            weight=definition.weight,
            revision=record.revision,
            ticket=self._next_number,
            following=record.following is not None,
            # A removal ends a suspension.
            suspended=record.suspension is not None and not self.is_removed(key[0]),
            target=target,
            group=definition.group,
        )
        new = after(old, trigger, context)
        if new is old:
            return False
        if new is None:
            self._assignments[key] = self._records[key[0]] = None
            self._retire_checkpoint(key)
            self._end_own_cooldowns(definition)
            self.changes.append(AssignmentDropped(*key))
            self.changes.append(Undefined(key[0]))
            return True
        if new.ticket == context.ticket:
            self.number()
        if old.phase is Phase.REMOVING and new.phase is not Phase.REMOVING:
            self._begin_pending(record, key)
        if new.phase is not Phase.WAITING and new.ticket:
            new = replace(new, ticket=0, previous="")
        self.change(new, cause)
        return True

    def _begin_pending(self, record: Record, key: AssignmentKey) -> None:
        """Replace the removed definition with the pending one, now that its last holder is gone."""
        assert record.following is not None
        is_own, checkpoint = self._has_pending(record), self.checkpoint(key)
        self.define(Record(record.following, self.number(), suspension=record.suspension if is_own else None))
        was_set_for_it = is_own and checkpoint is not None and checkpoint.token == record.revision
        if not was_set_for_it:
            self._retire_checkpoint(key)
            self.restore_checkpoint(record.following)

    def save(self, checkpoint: Checkpoint) -> None:
        self._checkpoints[checkpoint.key] = checkpoint
        self.changes.append(CheckpointSaved(checkpoint))

    def keep_watermark(self, key: AssignmentKey, holder: Holder | None) -> None:
        """Add the node's watermark to the last checkpoint, because *holder* ended without a new one."""
        watermark = self._state.watermarks.get((holder.node, holder.incarnation)) if holder is not None else None
        checkpoint = self.checkpoint(key) if watermark is not None else None
        if holder is None or watermark is None or checkpoint is None or checkpoint.token != holder.token:
            return
        if watermark.until_us > checkpoint.watermark_us:
            self.save(replace(checkpoint, watermark_us=watermark.until_us))

    def keep_checkpoint(self, definition: Definition, duration_s: int) -> None:
        """Keep the checkpoint of a resource that is about to be removed; see `kept_checkpoints`."""
        self._keep(KeptCheckpoint(definition.id, definition.identity, self.number(), duration_s))

    def restore_checkpoint(self, definition: Definition) -> None:
        """Give a new resource its kept checkpoint, or discard that if it belongs to another definition."""
        kept = self.discard_kept(definition.id)
        if kept is not None and kept.checkpoint is not None and kept.identity == definition.identity:
            self.save(kept.checkpoint)

    def discard_kept(self, resource: str) -> KeptCheckpoint | None:
        """Remove and return the kept checkpoint of *resource*, if any."""
        kept = self._kept_of(resource)
        if kept is not None:
            self._kept[resource] = None
            self.changes.append(KeptDropped(resource))
        return kept

    def _kept_of(self, resource: str) -> KeptCheckpoint | None:
        return self._kept[resource] if resource in self._kept else self._state.kept.get(resource)

    def _keep(self, kept: KeptCheckpoint) -> None:
        self._kept[kept.resource] = kept
        self.changes.append(CheckpointKept(kept))

    def _end_own_cooldowns(self, definition: Definition) -> None:
        """End the cooldowns that concern only *definition*. Its successor may have other credentials."""
        if not self.protocol_active(Since.CHANGE_ENDS_COOLDOWN):
            return
        if self._own_cooldowns is None:
            self._own_cooldowns = {}
            for name in self._state.in_cooldown:
                self._own_cooldowns.setdefault(split_cooldown_name(name)[0], []).append(name)
        for name in sorted(self._own_cooldowns.pop(definition.id, ())):
            budget = self._state.budgets.get(name)
            # A group may be named after an email address.
            if budget is not None and budget.cooldowns and name != definition.group:
                self.changes.append(
                    BudgetChanged(replace(budget, cooldowns=())) if budget.limits else BudgetDropped(name)
                )

    def _retire_checkpoint(self, key: AssignmentKey) -> None:
        """Drop the checkpoint of a resource whose removal is complete, and store it if it is to be kept."""
        checkpoint = self.checkpoint(key)
        if checkpoint is None:
            self.discard_kept(key[0])
            return
        if (kept := self._kept_of(key[0])) is not None:
            self._keep(replace(kept, checkpoint=checkpoint))
        self._checkpoints[key] = None
        self.changes.append(CheckpointDropped(*key))

    def _drop_messages(self, resource: str, cause: Cause) -> None:
        """Drop the messages that wait for the next holder of *resource*, if any."""
        table = self._state.message_chunks
        if resource in table.groups and resource not in self._without_messages:
            self._without_messages.add(resource)
            self.changes.append(MessagesDropped(resource, table.count_of(resource), cause))

    def _end_subscription(self, resource: str) -> None:
        if resource in self._state.event_store.offloads:
            self.changes.append(OffloadEnded(resource))
        deliveries = self._state.event_store.by_subscription.groups.get(resource)
        if deliveries is not None and resource not in self._ended:
            self._ended[resource] = None
            self.changes.append(SubscriptionEnded(resource, self._next_number))
            self._next_number += -(-len(deliveries) // CLEANUP_EVENTS_MAX)

    def forget_failures(self, key: AssignmentKey, cause: Cause) -> None:
        """Forget which nodes gave up on the resource, so that all of them may try it again."""
        assignment = self.assignment(key)
        if assignment is not None and assignment.failed:
            self.change(replace(assignment, failed=()), cause)

    def drop_exclusion(self, key: AssignmentKey, token: int, cause: Cause) -> None:
        """Allow a node to hold the resource again, now that its force-released handle is closed."""
        old = self.assignment(key)
        assert old is not None
        kept = tuple(holder for holder in old.excluded if holder.token != token)
        self.change(replace(old, excluded=kept), cause)

    def incarnation_died(self, key: AssignmentKey, incarnation: Incarnation, cause: Cause) -> None:
        """Remove a dead incarnation from an assignment, whether it is the holder, the target or excluded."""
        assignment = self.assignment(key)
        if assignment is not None and assignment.target is not None and _is(assignment.target, incarnation):
            self.apply_trigger(key, Trigger.TARGET_DIES, cause)
            assignment = self.assignment(key)
        if assignment is not None and assignment.holder is not None and _is(assignment.holder, incarnation):
            self.apply_trigger(key, Trigger.HOLDER_DIES, cause)
            assignment = self.assignment(key)
        if assignment is not None:
            kept = tuple(holder for holder in assignment.excluded if not _is(holder, incarnation))
            if kept != assignment.excluded:
                self.change(replace(assignment, excluded=kept), cause)


def _is(holder: Holder, incarnation: Incarnation) -> bool:
    return (holder.node, holder.incarnation) == incarnation
