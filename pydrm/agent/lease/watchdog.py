"""
Force-closes this node's connections when its lease expires, and exits the process if that isn't enough.

The watchdog runs on dedicated threads. It takes no lock, logs nothing and waits for no other thread. If the engine's or
the application's thread is blocked (by a terminal, a disk, a finalizer or a debugger), the node therefore loses its
lease, but no resource is held twice.

    Rule 1.  A handle may run while the lease is valid and belongs to the incarnation that opened the handle. The
             sockets of all other handles are shut down, repeatedly if they aren't connected yet.
    Rule 2.  That fully fences a handler that only uses guarded sockets. Any other handler must exit within half the
             margin between the lease's expiry on this node and its expiry for the cluster. Otherwise the process exits,
             unless the handler has `on_unfenced="token"`: its third party then rejects stale tokens.
"""

from collections.abc import Callable

from pydrm.agent.lease.fence import SHARED, Fence, Sock, shut
from pydrm.agent.lease.lease import Lease
from pydrm.system.clock import Clock
from pydrm.text.doc_pages import see

EXIT_UNFENCED = 70  # EX_SOFTWARE, sysexits.h

# The polling interval for force-closed handles that haven't exited yet. It doubles each time.
_RETRY_S = 0.005
_RETRY_MAX_S = 0.05


class Watchdog:
    """
    Enforces the lease deadline. Not thread-safe; each watchdog thread has its own instance.

    Args:
        exit: Exits the process with a status code and a reason.
        wake_app: Tells the application's loop to force-close handles whose lease has expired. It must not block.
    """

    def __init__(
        self,
        lease: Lease,
        fence: Fence,
        *,
        clock: Clock,
        exit: Callable[[int, str], None],
        wake_app: Callable[[], None],
    ) -> None:
        self._lease = lease
        self._fence = fence
        self._clock = clock
        self._has_exited = False
        self._exit = exit
        self._wake_app = wake_app
        # When each handle was first required to exit.
        self._since: dict[int, float] = {}
        # The sockets of each handle that are permanently shut down.
        self._shut: dict[tuple[int, int], tuple[Sock, ...]] = {}
        self._retry_s = _RETRY_S

    def look(self) -> float:
        """Force-close the handles without a valid lease, and return the seconds until the next check."""
        # Read first: a handle of a new incarnation is opened only after the lease has that incarnation.
        handles = self._fence.incarnations()
        now = self._clock.now()
        valid = self._lease.valid(now)
        incarnation = self._lease.incarnation
        if valid:
            handles.pop(incarnation, None)
        if not handles and not self._since and not self._shut:
            return self._sleep_s(now, valid=valid)
        over = {(token, number): socks for number, of_it in handles.items() for token, socks in of_it.copy().items()}
        before, self._since = self._since, {token: self._since.get(token, now) for token, _ in over if token != SHARED}
        new = bool(self._since.keys() - before.keys())
        if new and not valid and incarnation in handles:
            self._lease.force_closed_at = now
        all_shut = self._shut_sockets(over)
        if new:
            self._retry_s = _RETRY_S
            self._wake_app()
        self._exit_if_unfenced(now)
        if self._since or not all_shut:
            self._retry_s = min(2 * self._retry_s, _RETRY_MAX_S)
            return self._retry_s
        return self._sleep_s(now, valid=valid)

    def _sleep_s(self, now: float, *, valid: bool) -> float:
        # Check often even if the deadline is far off, because sleeping doesn't count time spent in system suspend.
        every_s = self._lease.margin_s / 4
        # Both threads check at the same instants, because waking a CPU costs more than the check.
        rest = max(every_s - now % every_s, _RETRY_S)
        return min(rest, max(self._lease.deadline - now, 0.0)) if valid else rest

    def _shut_sockets(self, over: dict[tuple[int, int], tuple[Sock, ...]]) -> bool:
        """Shut down the remaining sockets, and return whether all are now permanently shut down."""
        before, self._shut = self._shut, {}
        for handle, socks in over.items():
            if before.get(handle) is not socks:
                results = [shut(sock) for sock in socks]
                if not all(results):
                    continue
            self._shut[handle] = socks
        return len(self._shut) == len(over)

    def _exit_if_unfenced(self, now: float) -> None:
        limit = now - self._lease.margin_s / 2
        uncut = [token for token, since in self._since.items() if since < limit and self._fence.needs_exit(token)]
        if uncut and not self._has_exited:
            self._has_exited = True
            self._exit(
                EXIT_UNFENCED,
                f"{len(uncut)} handlers outlived the lease and cannot be force-closed ({self._fence.names(uncut)}): "
                f"this process exits with {EXIT_UNFENCED}. "
                'on_unfenced="token" prevents the exit, but is only safe on a single node, or if your database '
                f"rejects stale fencing tokens; {see('limits')}",
            )
