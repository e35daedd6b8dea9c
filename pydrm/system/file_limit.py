"""
Keeps the resources from using up the file descriptors that the app and the cluster's links need.

    Rule 1.  When most descriptors are in use, the soft limit is raised by a finite factor. It isn't raised earlier,
             because `select()` fails above descriptor 1,023 and child processes inherit the limit.
    Rule 2.  If the limit cannot rise, a lasting connection is opened only while that leaves a reserve.
    Rule 3.  Polls, webhooks and sources may use half of that reserve, or the lasting connections would starve them.

The limit belongs to the process, so all its nodes share `file_limit`.
"""

import errno
import math
import resource
import select
import time

from pydrm.system.log import event, get_logger

_log = get_logger(__name__)

# Identifies the problem in the details of resources and nodes, which are replicated as text.
NEAR_LIMIT = "the process is near its limit of"

_GROWTH = 4
_RESERVE_MAX = 512
# A count of about a thousand precedes every few opens, so it should not go much further than it needs to.
_SCAN_BATCH = 128
# No process gets near this many, and descriptor numbers must fit into a C int.
_LIMIT_MAX = 2**30

# A handler that is starting is assumed to open this many files, within this time.
_FILES_PER_START = 2
_START_S = 10.0

# How long the status mentions the limit after it was last in the way.
_PROBLEM_S = 10.0


class FileLimit:
    """
    The process's limit on open files. It takes no lock, since its counts are estimates anyway.

    Attributes:
        raisers: The running nodes that allow raising the limit.
    """

    def __init__(self) -> None:
        self.raisers: set[object] = set()
        self._starting: dict[int, float] = {}
        self._reached = (0, -math.inf)  # the limit, and when

    @property
    def problem(self) -> str:
        """The limit and the remedy if it has recently kept a resource from connecting, or ""."""
        limit, at = self._reached
        return self._describe(limit) if time.monotonic() - at < _PROBLEM_S and limit == _limits()[0] else ""

    def reached(self) -> str:
        """Record that the limit keeps a resource from connecting, and return `problem`."""
        self._reached = (_limits()[0], time.monotonic())
        return self._describe(self._reached[0])

    def room(self, most: int) -> int | None:
        """
        Return how many handlers may start now, up to *most*, after raising the limit if necessary.

        The result is 0 if that depends on the handlers that are still starting, and None if only the reserve is left.
        """
        since = time.monotonic() - _START_S
        expected = _FILES_PER_START * sum(at > since for at in list(self._starting.values()))
        while True:
            limit = _limits()[0]
            reserve = _reserve(limit)
            free = _count_free(limit, enough=2 * reserve + expected + _FILES_PER_START * most)
            if free - expected > 2 * reserve or not self._raise():
                break
        if free <= reserve:
            return None
        return min(max(math.ceil((free - reserve - expected) / _FILES_PER_START), 0), most)

    def has_room_for(self, files: int) -> bool:
        """Return whether so many more *files* would leave the reserve, after raising the limit if necessary."""
        while files > 0:
            limit = _limits()[0]
            needed = files + _reserve(limit)
            if _count_free(limit, enough=needed) >= needed:
                break
            if not self._raise():
                return False
        return True

    def starting(self, token: int) -> None:
        """Expect the handler with this fencing token to open files, until `started`."""
        self._starting[token] = time.monotonic()

    def started(self, token: int) -> None:
        """Stop expecting files of the handler. Idempotent."""
        self._starting.pop(token, None)

    def check(self, descriptor: int) -> None:
        """Raise OSError if a resource must not keep the new *descriptor*. All lower numbers are in use (POSIX)."""
        limit = _limits()[0]
        left, reserve = limit - descriptor, _reserve(limit)
        if left <= 2 * reserve and not self._raise() and left <= reserve // 2:
            raise OSError(errno.EMFILE, self.reached())

    def _raise(self) -> bool:
        """Raise the soft limit if that is allowed and possible, and return whether it rose."""
        soft, hard = _limits()
        step = min(_GROWTH * soft, hard) - soft if self.raisers else 0
        while step > 0:
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft + step, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
            except ValueError, OSError:
                step //= 2  # macOS has a maximum below its hard limit
            else:
                text = "raised the open file limit from %d to %d"
                _log.info(text, soft, soft + step, extra=event("process.file_limit_raised"))
                return True
        return False

    def _describe(self, limit: int) -> str:
        setting = ", or set tune_interpreter = true" if not self.raisers and limit < _limits()[1] else ""
        return f"{NEAR_LIMIT} {limit} open files: raise it (ulimit -n, LimitNOFILE){setting}"


file_limit = FileLimit()


def _limits() -> list[int]:
    """Return the soft and the hard limit."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    return [_LIMIT_MAX if one == resource.RLIM_INFINITY else min(one, _LIMIT_MAX) for one in limits]


def _reserve(limit: int) -> int:
    return min(limit // 8, _RESERVE_MAX)


def _count_free(limit: int, *, enough: int) -> int:
    """
    Count the unused descriptors, but stop at *enough*.

    Listing /proc/self/fd would take longer with each connection, and would itself need a descriptor.
    """
    free, top = 0, limit
    while top > 0 and free < enough:
        numbers, poll = range(max(top - _SCAN_BATCH, 0), top), select.poll()
        for number in numbers:
            poll.register(number, select.POLLIN)
        free += [events for _, events in poll.poll(0)].count(select.POLLNVAL)
        top = numbers.start
    return free
