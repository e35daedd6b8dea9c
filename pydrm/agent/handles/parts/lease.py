"""
`HoldLease`: whether this node may still act for one hold, and the sockets to shut down when it no longer may.

Validity is computed from the lease deadline and the clock on every access. A flag wouldn't be safe, because the event
loop might clear it too late after the lease expires.
"""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

import msgspec

from pydrm.agent.lease.fence import SHARED, Fence
from pydrm.agent.lease.lease import Lease
from pydrm.core.state.records.resource import Resource
from pydrm.errors import Fenced
from pydrm.system.clock import Clock


# Tens of thousands of holds have one each, so exclude it from garbage collection.
class HoldLease(msgspec.Struct, gc=False, eq=False):
    """
    One hold's share of its node's lease. Any thread may use `valid`, `guard` and `call_begins`.

    Attributes:
        incarnation: The node's incarnation to which the resource was assigned.
        is_revoked: Whether the hold has ended permanently.
    """

    resource: Resource
    token: int
    node: str
    incarnation: int
    _lease: Lease
    _fence: Fence
    clock: Clock
    is_revoked: bool = False

    @property
    def valid(self) -> bool:
        """Whether this node currently holds the resource. Check it again after each `await`, right before acting."""
        # The incarnation is read last. It is 0 between two incarnations, so the lease of a new one never counts for an
        # old one.
        return (
            not self.is_revoked and self._lease.valid(self.clock.now()) and self._lease.incarnation == self.incarnation
        )

    def guard(self, sock: socket.socket, *, shared: bool = False) -> None:
        """Have *sock* shut down when the lease expires; see `Hold.guard`. Raises Fenced if the hold has ended."""
        # The socket is registered before the lease is checked. Otherwise the lease could end in between, and the socket
        # would stay open.
        registered = self._fence.register(SHARED if shared else self.token, self.incarnation, sock)
        if not registered or not self.valid:
            raise self.fenced()

    def fenced(self) -> Fenced:
        """Return the error to raise if the hold isn't `valid`."""
        return Fenced(f"resource {self.resource.id!r} is no longer held by {self.node!r} under token {self.token}")

    # --- for the code that calls the application ---------------------------------------------------------------------

    def call_begins(self) -> None:
        """Record that an application callback is running for this resource. Call `call_ends` when it returns."""
        self._fence.called(self.token, self.resource.id)

    def call_ends(self) -> None:
        """Record that the callback has returned."""
        self._fence.returned(self.token)

    def begin_checked_call(self) -> None:
        """
        Call `call_begins` and check that the hold is valid. Use this right before calling application code.

        Raises:
            Fenced: The hold has ended; don't run the callback.
        """
        self.call_begins()
        # Earlier code may have blocked the loop past the lease deadline, so that this task couldn't be cancelled.
        if not self.valid:
            self.call_ends()
            raise self.fenced()

    def exempt(self) -> None:
        """Keep the process from exiting for this hold; see `Fence.exempt`."""
        self._fence.exempt(self.token)

    # --- for `HoldContext` -------------------------------------------------------------------------------------------

    @contextmanager
    def waiting_for_thread(self) -> Iterator[None]:
        self._fence.thread_waits += 1
        try:
            yield
        finally:
            self._fence.thread_waits -= 1

    @property
    def is_awaited(self) -> bool:
        """Whether another node still waits for this hold's code to end, or else the watchdog exits the process."""
        has_lease = self._lease.valid(self.clock.now()) and self._lease.incarnation == self.incarnation
        return has_lease or self._fence.needs_exit(self.token)

    def shut_down_sockets(self) -> None:
        self._fence.force_close(self.token)

    def revoke(self) -> None:
        self.is_revoked = True


class _Identified(Protocol):
    @property
    def resource(self) -> Resource: ...

    @property
    def token(self) -> int: ...

    @property
    def node(self) -> str: ...


def log_fields(held: _Identified) -> dict[str, object]:
    """Return the resource, fencing token and node of a context or its lease, for a logger's `extra` argument."""
    return {"resource": held.resource.id, "token": held.token, "node": held.node}
