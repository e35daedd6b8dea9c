"""Planted faults for the histories and the model, beside those of the simulator. Each breaks one rule by a patch."""

import pytest

from pydrm.agent.leader import leases
from pydrm.core.decide import handoff
from pydrm.core.decide.draft import Draft
from pydrm.core.decide.handoff import Trigger
from pydrm.core.protocol_history import Since
from pydrm.core.state.records.assignments import Phase
from pydrm.engine.requests import proposals


def timeout_is_reported_as_definite(patch: pytest.MonkeyPatch) -> None:
    """Tell a caller that a request which timed out will never take effect."""

    class Unsent(proposals.Unavailable):
        unsent = True

    patch.setattr(proposals, "Unavailable", Unsent)


def old_holder_overwrites_a_set_checkpoint(patch: pytest.MonkeyPatch) -> None:
    """Let a holder save its checkpoint after `set_checkpoint` has replaced it. Only that check asks a draft this."""
    is_active = Draft.protocol_active
    patch.setattr(
        Draft, "protocol_active", lambda self, since: since != Since.SET_CHECKPOINT and is_active(self, since)
    )


def lease_expires_early(patch: pytest.MonkeyPatch) -> None:
    """Have the leader expire a lease after half of its duration."""
    watched = leases._Watched
    patch.setattr(
        leases, "_Watched", lambda incarnation, count, ttl_s, now: watched(incarnation, count, ttl_s / 2, now)
    )


def ready_target_takes_over(patch: pytest.MonkeyPatch) -> None:
    """Make the target of a move the holder once it is ready, without waiting for the old holder to close."""
    patch.setitem(handoff.TABLE, (Phase.OPENING, Trigger.OPENED), handoff._next_holder)


def late_release_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """Ignore a release that arrives when the resource is held again, by a node that will never reopen it."""
    patch.setitem(handoff.TABLE, (Phase.HELD, Trigger.RELEASED), handoff.IGNORED)
