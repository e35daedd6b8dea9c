"""Says what keeps `webhooks.retry` from sending. Its texts quote nothing, so they can be shown to a customer."""

from pydrm.core.decide.configured import kept_definition
from pydrm.core.decide.ownership import is_abandoned
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.definitions import SuspensionCause
from pydrm.core.state.state import State
from pydrm.errors import ClusterRefused
from pydrm.manager.views.unassigned import Unassigned
from pydrm.sources.unlisted import is_unlisted


def check_retry(state: State, id: str) -> None:
    """Raise ClusterRefused unless *id* is a webhook whose owner may have its events sent."""
    definition = kept_definition(state, id)
    if definition is None or not definition.topics or is_unlisted(state, id):
        raise ClusterRefused(f"there is no webhook {id!r}", reason="not-found")
    if definition.misdirected:
        raise ClusterRefused(f"the webhook {id!r} stays paused, because its new URL was rejected", reason="not-held")
    if is_paused(state, id) and not state.records[id].is_self_paused:
        message = f"the webhook {id!r} was paused by the app or an operator, who must resume it"
        raise ClusterRefused(message, reason="not-held")
    # A deletion leaves a webhook's own pause in place, and wouldn't pause it again.
    if is_paused(state, id) and is_abandoned(state, id):
        raise ClusterRefused(f"the webhook {id!r} stays paused, because the app no longer lists it", reason="not-held")


def is_paused(state: State, id: str) -> bool:
    record = state.records.get(id)
    if record is None or record.suspension is None:
        return False
    return record.suspension.cause is SuspensionCause.PAUSED


def remaining_delay(state: State, id: str) -> str:
    """Return what still delays the webhook *id* once it has been asked to try now, or ""."""
    assignment, failing = state.assignments.get((id, 0)), state.failing.get(id)
    if assignment is None:
        return ""
    if assignment.holder is None and Unassigned(state).why(id):
        return "no node can hold the webhook at present"

    budget = state.budgets.get(assignment.group)
    if budget is not None and budget.cooldowns:
        return "its group is rate limited, and it waits until that ends"

    is_waiting = assignment.holder is not None and assignment.holder.condition is Condition.RETRYING
    if is_waiting and failing is not None and failing.fault.is_delayed:
        return "a delay was requested after its last attempt, as with Retry-After, and it waits until that ends"

    offload = state.event_store.offloads.get(id)
    if failing is not None and offload is not None and offload.deliveries and not state.event_store.of(id):
        return "its events are in long-term storage, and one is tried as soon as it has been loaded"
    return ""
