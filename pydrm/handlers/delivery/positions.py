"""What the checkpoint of a hold says about its next connection. `Replay` has what follows from that."""

from pydrm.agent.handles.interface.context import HoldContext


def is_position(checkpoint: object) -> bool:
    """Return whether a feed can resume from *checkpoint*. Applications clear one by saving an empty value."""
    return checkpoint not in (None, "", b"", [], {})


def has_position(context: HoldContext) -> bool:
    return is_position(context.position.read())


def can_resume(context: HoldContext) -> bool:
    """Return whether there is a position, and the feed isn't known to keep it from the server."""
    return has_position(context) and context.position.is_sent is not False


def has_saved_position(context: HoldContext) -> bool:
    """Return whether another holder could resume too: the position is committed, or comes from the application."""
    return has_position(context) and (bool(context.position.given) or context.position.is_committed)
