"""What the checkpoint of a hold says about its next connection. `Replay` has what follows from that."""

from pydrm.agent.handles.interface.hold import Hold


def is_position(checkpoint: object) -> bool:
    """Return whether a feed can resume from *checkpoint*. Applications clear one by saving an empty value."""
    return checkpoint not in (None, "", b"", [], {})


def has_position(hold: Hold) -> bool:
    return is_position(hold.last_checkpoint)


def can_resume(hold: Hold) -> bool:
    """Return whether there is a position, and the feed isn't known to keep it from the server."""
    return has_position(hold) and hold._sends_position is not False


def has_saved_position(hold: Hold) -> bool:
    """Return whether another holder could resume too: the position is committed, or comes from the application."""
    return has_position(hold) and (bool(hold._position) or hold._owner.checkpoints.has_saved(hold._key, hold.token))
