"""
`Watchdog`: cuts all connections of this node when its lease is over, and ends the process if that is not enough.

It runs on threads of its own and does nothing else. It takes no lock, logs nothing and waits for no other thread. So
whatever stops the engine's thread or the app's (a terminal, a disk, a finalizer, a debugger) costs the lease, and
nothing is held twice.

    Rule 1.  A handle may go on while the lease is valid and belongs to the incarnation that opened the handle. All
             others are cut: their sockets are shut, again and again where they are not connected yet.
    Rule 2.  A handle whose handler acts through guarded sockets alone is cut by that. Any other one must be gone
             within half the margin, which lies between the end of the lease on this node and its end for the cluster.
             If it is not, the process ends.
"""

from __future__ import annotations

from collections.abc import Callable

from pydrm.agent.lease.fence import SHARED, Fence, Sock, shut
from pydrm.agent.lease.lease import Lease
from pydrm.system.clock import Clock
from pydrm.text.doc_pages import see

EXIT_UNFENCED = 70  # EX_SOFTWARE, sysexits.h

# How soon it looks again at handles that are cut and not gone; each time twice as long.
_AGAIN_S = 0.005
_AGAIN_MAX_S = 0.05


class Watchdog:
    """
    To be used by one thread; each thread has one of its own.

    Args:
        exits: Whether the process ends for what cannot be cut. If not, the third party has to refuse old tokens.
        exit: Ends the process with a code and a reason.
        wake_app: Has the app's loop cut the handles whose lease is over. It must not wait.
    """

    def __init__(
        self,
        lease: Lease,
        fence: Fence,
        *,
        clock: Clock,
        exits: bool,
        exit: Callable[[int, str], None],
        wake_app: Callable[[], None],
    ) -> None:
        self._lease = lease
        self._fence = fence
        self._clock = clock
        self._exits = exits
        self._exit = exit
        self._wake_app = wake_app
        # Since when each handle has to be gone.
        self._since: dict[int, float] = {}
        # The sockets of each handle that are shut for good.
        self._shut: dict[tuple[int, int], tuple[Sock, ...]] = {}
        self._again_s = _AGAIN_S

    def look(self) -> float:
        """Cut the handles that may not go on; return after how many seconds to look again."""
        # Read first: a handle of a new incarnation is opened only after the lease has that incarnation.
        handles = self._fence.incarnations()
        now = self._clock.now()
        valid = self._lease.valid(now)
        incarnation = self._lease.incarnation
        if valid:
            handles.pop(incarnation, None)
        if not handles and not self._since and not self._shut:
            return self._rest_s(now, valid=valid)
        over = {(token, number): socks for number, of_it in handles.items() for token, socks in of_it.copy().items()}
        before, self._since = self._since, {token: self._since.get(token, now) for token, _ in over if token != SHARED}
        new = bool(self._since.keys() - before.keys())
        if new and not valid and incarnation in handles:
            self._lease.cut_at = now
        all_shut = self._shut_sockets(over)
        if new:
            self._again_s = _AGAIN_S
            self._wake_app()
        self._end_what_is_left(now)
        if self._since or not all_shut:
            self._again_s = min(2 * self._again_s, _AGAIN_MAX_S)
            return self._again_s
        return self._rest_s(now, valid=valid)

    def _rest_s(self, now: float, *, valid: bool) -> float:
        # Often, although the lease may have long to go: a sleep does not count the time that a machine is suspended.
        every_s = self._lease.margin_s / 4
        # Both threads look at the same instants, because waking a processor costs more than looking.
        rest = max(every_s - now % every_s, _AGAIN_S)
        return min(rest, max(self._lease.deadline - now, 0.0)) if valid else rest

    def _shut_sockets(self, over: dict[tuple[int, int], tuple[Sock, ...]]) -> bool:
        """Shut all sockets that are not shut yet; return whether all are shut for good."""
        before, self._shut = self._shut, {}
        for handle, socks in over.items():
            if before.get(handle) is not socks:
                results = [shut(sock) for sock in socks]
                if not all(results):
                    continue
            self._shut[handle] = socks
        return len(self._shut) == len(over)

    def _end_what_is_left(self, now: float) -> None:
        limit = now - self._lease.margin_s / 2
        uncut = [token for token, since in self._since.items() if since < limit and not self._fence.is_guarded(token)]
        if uncut and self._exits:
            self._exits = False
            tokens = ", ".join(map(str, uncut[:10]))
            self._exit(
                EXIT_UNFENCED,
                f"{len(uncut)} handlers go on after the lease and cannot be cut (tokens {tokens}): "
                f"this process exits with {EXIT_UNFENCED}; {see('limits')}",
            )
