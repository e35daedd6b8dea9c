"""
`log_bug`: logs an unexpected exception of a handler, hook or source at ERROR level, where error trackers see it.

One bug may fail thousands of resources, again after each backoff. So a node logs each traceback once per interval.
"""

import asyncio
from traceback import walk_tb
from weakref import WeakKeyDictionary

from pydrm.agent.handles.app_code.redaction import loggable
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.agent.handles.work.closing import Releasing
from pydrm.errors import DrmError
from pydrm.system.bugs import record_crash
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

LOG_INTERVAL_S = 600.0

_TRACEBACKS_MAX = 1000
_CAUSES_MAX = 20

_FILE_ERRORS = (FileExistsError, FileNotFoundError, IsADirectoryError, NotADirectoryError, PermissionError)

# Network errors that are not an OSError. They are matched by name, because the libraries may not be installed.
_NETWORK_ERRORS = frozenset(
    {
        ("aiohttp", "ClientConnectionError"),
        ("aiohttp", "ClientPayloadError"),
        ("asyncio", "IncompleteReadError"),
        ("httpx", "TransportError"),
        ("redis", "ConnectionError"),
        ("redis", "TimeoutError"),
        ("websockets", "ConnectionClosed"),
    }
)

_LOST_CONNECTION_NAMES = frozenset(
    {"ClientPayloadError", "ConnectionClosed", "ConnectionError", "RemoteProtocolError", "ServerDisconnectedError"}
)

# For each node and traceback: when it was last logged, and how often it has occurred since.
_logged: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[object, tuple[float, int]]] = WeakKeyDictionary()


def log_bug(context: HoldContext, component: str, error: BaseException) -> bool:
    """
    Log *error*, unless it is expected or was logged recently. Return whether it is a bug. Call it on the event loop.

    Args:
        component: Names the code that raised it, such as "the handler".
    """
    if _is_expected(error):
        return False
    record_crash(error)
    loop = asyncio.get_running_loop()
    logged, key = _logged.setdefault(loop, {}), (context.node, signature_of(error))
    if len(logged) >= _TRACEBACKS_MAX:
        logged.clear()
    logged_at, repeats = logged.get(key, (float("-inf"), 0))
    if loop.time() - logged_at < LOG_INTERVAL_S:
        logged[key] = (logged_at, repeats + 1)
        return True
    logged[key] = (loop.time(), 0)
    logger.error(
        "%s raised %s%s",
        component,
        type(error).__name__,
        f" (not logged since the last time: {repeats})" if repeats else "",
        exc_info=loggable(context, error),
        extra=event("resource.exception", log_fields(context)),
    )
    return True


def is_lost_connection(error: BaseException) -> bool:
    """Return whether *error*, or the error that it was raised `from`, says that an open connection has ended."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_lost_connection, error.exceptions))
    return any(
        (isinstance(one, (ConnectionError, EOFError)) and not isinstance(one, ConnectionRefusedError))
        or any(cls.__name__ in _LOST_CONNECTION_NAMES for cls in type(one).__mro__ if cls.__module__ != "builtins")
        for one in (error, error.__cause__)
    )


def _is_expected(error: BaseException) -> bool:
    """Return whether *error* is one of pydrm's exceptions or a network error, or was raised `from` a network error."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_expected, error.exceptions))
    if isinstance(error, DrmError | Releasing | asyncio.CancelledError):
        return True
    cause: BaseException | None = error
    for _ in range(_CAUSES_MAX):
        if cause is None:
            break
        names = ((cls.__module__.partition(".")[0], cls.__name__) for cls in type(cause).__mro__)
        if (isinstance(cause, OSError) and not isinstance(cause, _FILE_ERRORS)) or _NETWORK_ERRORS.intersection(names):
            return True
        cause = cause.__cause__
    return False


def signature_of(error: BaseException) -> object:
    """Return a key that is equal for repeats of one bug. Messages differ, because they quote ids and data."""
    places = tuple((frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__))
    members = frozenset(map(signature_of, error.exceptions)) if isinstance(error, BaseExceptionGroup) else None
    return type(error).__qualname__, places, members
