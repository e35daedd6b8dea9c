"""What the checkpoint of a hold says about its next connection. `Replay` has what follows from that."""

from __future__ import annotations

from pydrm.agent.handles.hold import Hold


def has_position(hold: Hold) -> bool:
    """Return whether the next connection can resume. Applications clear a checkpoint by saving an empty value."""
    return hold.last_checkpoint not in (None, "", b"", [], {})


def can_resume(hold: Hold) -> bool:
    """Return whether there is a position, and the feed isn't known to keep it from the server."""
    return has_position(hold) and hold._sends_position is not False


def has_saved_position(hold: Hold) -> bool:
    """Return whether another holder could resume too: the position is committed, or comes from the application."""
    return has_position(hold) and (bool(hold._position) or hold._owner.checkpoints.has_saved(hold._key, hold.token))
