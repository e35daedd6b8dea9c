"""Lets a stopping node finish the API calls in progress, and reject new ones so that clients try another node."""

from pydrm.errors import Unavailable
from pydrm.system.clock import Clock

FINISH_TIMEOUT_S = 3.0  # a send includes the holder's reply
_POLL_S = 0.005


class Calls:
    """The calls in progress on one node. Use it only on the application's event loop."""

    def __init__(self) -> None:
        self._count = 0
        self.is_closed = False

    def __enter__(self) -> None:
        """Count a call for the duration of the block. Raises Unavailable with `unsent` after `close`."""
        if self.is_closed:
            raise stopping("nothing was sent")
        self._count += 1

    def __exit__(self, *error: object) -> None:
        self._count -= 1

    async def close(self, clock: Clock, timeout_s: float = FINISH_TIMEOUT_S) -> None:
        """Reject new calls, and wait briefly for the others, whose outcome would be unknown once the engine stops."""
        self.is_closed = True
        deadline = clock.now() + timeout_s
        while self._count and clock.now() < deadline:
            await clock.sleep(_POLL_S)


def stopping(consequence: str) -> Unavailable:
    """Return the error for a call that a stopping node rejects."""
    error = Unavailable(f"this node is stopping; {consequence}")
    error.unsent = error.stopped = True
    return error
