"""Exit codes, and the exception that aborts a command with one."""

import enum

from pydrm.errors import ClusterRefused, ConfigurationError, DrmError, Unavailable


class Exit(enum.IntEnum):
    OK = 0
    FAILURE = 1
    USAGE = 2  # argparse's own
    UNREACHABLE = 3
    NO_MAJORITY = 4
    CONFLICT = 5  # or not found
    TIMEOUT = 6
    INVALID = 7  # configuration or data
    UNSAFE = 8  # the node should not be stopped now


class Failed(Exception):
    """Aborts a command: `main` prints the message to stderr and exits with *exit*."""

    def __init__(self, message: str, *, exit: Exit) -> None:
        super().__init__(message)
        self.exit = exit


_BY_REASON = {
    "unreachable": Exit.UNREACHABLE,
    "no-majority": Exit.NO_MAJORITY,
    "unsent": Exit.CONFLICT,
}


def exit_for(error: DrmError) -> Exit:
    """Return the exit code for an error raised by `Client`."""
    match error:
        case Unavailable():
            return _BY_REASON.get(getattr(error, "reason", ""), Exit.TIMEOUT)
        case ClusterRefused():
            return Exit.CONFLICT
        case ConfigurationError() if error.field != "admin":
            return Exit.INVALID
        case _:
            return Exit.FAILURE
