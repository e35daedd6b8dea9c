"""
A simulated third party that checks that no resource is held twice and no stale fencing token is used.

It inspects the connections that are actually open, not reports about them. A paused process cannot close anything, so
a connection that it has open, or that is accepted during the pause, is exempt until the process has had `THAW_S`
seconds to close it.

With `overlap`, a resource may have two connections during a move: its holder's and its next holder's. Both work at
once, and either may remain, so their tokens, positions and instants have no order.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

import attrs

__all__ = ["Connection", "SimThirdParty"]

# After a pause, the process must close everything within this time: slightly more than half the smallest margin.
THAW_S = 0.2

_RESPONSE_S = 0.0005

# How long a handler takes to notice that its packets are dropped, on a new or an open connection.
TIMEOUT_S = 10.0


class Host(Protocol):
    """The attributes of a connecting machine that the third party reads."""

    name: str
    paused: bool
    thawed_at: float


class CallLater(Protocol):
    def __call__(self, delay: float, call: Callable[[], None]) -> None:
        """Run *call* after *delay* seconds, even if the calling process has terminated."""


@attrs.define(eq=False)
class Connection:
    """
    A handler's connection to the simulated third party. A hold can guard it like a socket, even before it connects.

    Attributes:
        open: Whether the third party has accepted the connection and it has not been closed since.
    """

    third_party: SimThirdParty
    host: Any
    resource: str
    token: int
    open: bool = False
    _closed: bool = False
    _answered: asyncio.Future[None] | None = None

    async def connect(self) -> None:
        """
        Wait until the connection is open. The third party may respond late, even after the client has given up.

        Raises:
            ConnectionRefusedError: The third party refused the connection.
            ConnectionAbortedError: The connection was closed while connecting.
            OSError: The host has no outbound network.
        """
        await self.third_party.leave(self.host)
        self._answered = asyncio.get_running_loop().create_future()
        self.third_party.called(self)
        await self._answered

    def accepted(self) -> None:
        """Open the connection. The two kernels do this, so neither process needs to be running."""
        if not self._closed:
            self.open = True
            self.third_party.opened(self)
            self._respond(None)

    def refused(self) -> None:
        self._respond(ConnectionRefusedError(111, "the third party refused the connection"))

    def close(self) -> None:
        """Close the connection, or abandon the attempt to open it."""
        if self._closed:
            return
        self._closed = True
        if self.open:
            self.open = False
            self.third_party.closed(self)
        self._respond(ConnectionAbortedError(103, "closed while connecting"))

    def shutdown(self, how: int) -> None:
        self.close()

    def fileno(self) -> int:
        return -1 if self._closed else 3

    def act(self) -> None:
        """Perform an action for the resource, such as forwarding a message."""
        self.third_party.acted(self)

    def do_once(self, instant: int) -> None:
        """Perform an action that must happen only once for *instant*, such as a poll."""
        self.third_party.did(self, instant)

    def _respond(self, error: OSError | None) -> None:
        response, self._answered = self._answered, None
        if response is not None:
            response.get_loop().call_soon_threadsafe(_resolve, response, error)


def _resolve(response: asyncio.Future[None], error: OSError | None) -> None:
    if response.done():
        return
    if error is not None:
        response.set_exception(error)
    else:
        response.set_result(None)


class SimThirdParty:
    """
    Accepts the nodes' connections and checks them, with fault injection.

    Attributes:
        violations: A description of each invariant violation.
        refuses: Refuses every connection.
        stalls: Does not respond. When it is reset to False, all pending requests get a response immediately.
        late_s: The maximum response delay.
        moody: Whether handlers misbehave according to their `mood` field.
        quiet: Whether handlers act only about once a minute.
        cut_off: The hosts that have no outbound network, and whether their packets are dropped rather than rejected.
        moves: The number of connections that were opened or closed.
    """

    def __init__(
        self,
        now: Callable[[], float],
        trace: Callable[[str], None],
        *,
        call_later: CallLater,
        random: Callable[[], float],
    ) -> None:
        self.violations: list[str] = []
        self.refuses = False
        self.late_s = 0.0
        self.moody = True
        self.quiet = False
        self.moves = 0
        self.cut_off: dict[str, bool] = {}
        self._stalls = False
        self._called: list[Connection] = []
        self._waiting: list[Connection] = []
        self._now = now
        self._trace = trace
        self._call_later = call_later
        self._random = random
        self._open: dict[str, list[Connection]] = {}
        self._newest: dict[str, Connection] = {}
        self._saved: dict[str, tuple[int, int]] = {}
        self._done: dict[str, tuple[int, Connection]] = {}
        self._restarts_position: set[str] = set()
        # Only the cluster knows whether a resource is moving, so the `Judge` replaces this.
        self._may_overlap: Callable[[Connection], bool] = lambda connection: False

    @property
    def stalls(self) -> bool:
        return self._stalls

    @stalls.setter
    def stalls(self, stalls: bool) -> None:
        self._stalls = stalls
        if not stalls:
            waiting, self._waiting = self._waiting, []
            for connection in waiting:
                self._respond(connection)

    def make_connection(self, host: Host, resource: str, token: int) -> Connection:
        """Return an unconnected `Connection`, so that it can be guarded before `connect` is called."""
        return Connection(self, host, resource, token)

    def connect(self, host: Host, resource: str, token: int) -> Connection:
        """Return an open connection. Raise ConnectionRefusedError if the third party is refusing connections."""
        if self.refuses:
            raise ConnectionRefusedError(111, "the third party refused the connection")
        connection = self.make_connection(host, resource, token)
        connection.accepted()
        return connection

    def cut(self, host: Host, *, drops: bool) -> None:
        """Cut *host*'s outbound network. Its open connections close immediately or, with *drops*, after a timeout."""
        self.cut_off[host.name] = drops
        lost = [one for connections in self._open.values() for one in connections if one.host is host]

        def end() -> None:
            if host.name in self.cut_off:
                for connection in lost:
                    connection.close()

        self._call_later(TIMEOUT_S if drops else 0.0, end)

    async def leave(self, host: Host, timeout_s: float = TIMEOUT_S) -> None:
        """Return immediately if *host* has an outbound network. Raise ConnectionError otherwise."""
        drops = self.cut_off.get(host.name)
        if drops:
            await asyncio.sleep(timeout_s)
        if drops is not None:
            raise ConnectionError("connection timed out" if drops else "network is unreachable")

    async def probe(self, host: Host) -> None:
        """Check connectivity from *host*. Handlers use this as their `Probe`."""
        await self.leave(host)
        if self.refuses:
            raise ConnectionRefusedError(111, "the third party refused the connection")

    # --- called by connections ---------------------------------------------------------------------------------------

    def called(self, connection: Connection) -> None:
        self._called.append(connection)
        late_s = self.late_s * self._random() or _RESPONSE_S
        self._call_later(late_s, lambda: self._respond(connection))

    def _respond(self, connection: Connection) -> None:
        if self._stalls:
            self._waiting.append(connection)
            return
        self._called.remove(connection)
        if self.refuses:
            connection.refused()
        else:
            connection.accepted()

    def opened(self, connection: Connection) -> None:
        resource, token, host = connection.resource, connection.token, connection.host
        newest = self._newest.get(resource)
        if newest is None or token > newest.token:
            self._newest[resource] = connection
        elif (token < newest.token or host is not newest.host) and self._is_accountable(host):
            self._out_of_order(
                connection,
                f"{host.name} opens {resource} with token {token} after {newest.host.name} used token {newest.token}",
            )
        self.moves += 1
        self._open.setdefault(resource, []).append(connection)
        self._trace(f"{host.name} opens {resource} with token {token}")
        self.check(resource)

    def closed(self, connection: Connection) -> None:
        self.moves += 1
        self._open[connection.resource].remove(connection)
        self._trace(f"{connection.host.name} closes {connection.resource} with token {connection.token}")

    def acted(self, connection: Connection) -> None:
        newest = self._newest[connection.resource]
        if newest.token > connection.token:
            self._out_of_order(
                connection,
                f"{connection.host.name} acts for {connection.resource} with stale token {connection.token}; "
                f"{newest.host.name} has token {newest.token}",
            )

    def did(self, connection: Connection, instant: int) -> None:
        """Record the action for *instant*, and check that a resource's instants are strictly increasing."""
        last, by = self._done.get(connection.resource, (-1, connection))
        if instant <= last and connection.resource not in self._restarts_position:
            self._out_of_order(
                connection,
                f"{connection.host.name} repeats instant {instant} of {connection.resource} with token "
                f"{connection.token}; {by.host.name} had reached instant {last} with token {by.token}",
            )
        self._done[connection.resource] = (instant, connection)

    def got_to(self, connection: Connection, position: int) -> None:
        """Record a saved position. No later holder may resume from an earlier one."""
        saved = self._saved.get(connection.resource, (0, 0))
        self._saved[connection.resource] = max(saved, (connection.token, position))

    def went_on(self, connection: Connection, position: int) -> None:
        token, saved = self._saved.get(connection.resource, (0, 0))
        if connection.token >= token and position < saved and connection.resource not in self._restarts_position:
            self._out_of_order(
                connection,
                f"{connection.host.name} resumes {connection.resource} from position {position} with token "
                f"{connection.token}, but position {saved} was saved with token {token}",
            )

    def may_begin_anew(self, resource: str) -> None:
        """Record that removal of *resource* was requested. If it is added again, it may start from the beginning."""
        self._restarts_position.add(resource)

    def was_removed(self, resource: str) -> bool:
        """Return whether the removal of *resource* was ever requested."""
        return resource in self._restarts_position

    def host_gone(self, host: Host) -> None:
        """Close a dead process's open and pending connections, as its kernel would."""
        for connections in [self._called, *self._open.values()]:
            for connection in list(connections):
                if connection.host is host:
                    connection.close()

    # --- checks ------------------------------------------------------------------------------------------------------

    def was_opened(self, resource: str) -> bool:
        """Return whether a connection for *resource* was ever open."""
        return resource in self._newest

    def holders(self, resource: str) -> list[Connection]:
        return list(self._open.get(resource, ()))

    def held(self) -> dict[str, list[Connection]]:
        return {resource: list(connections) for resource, connections in self._open.items() if connections}

    def check(self, resource: str) -> None:
        """Check that *resource* has at most one holder, not counting those that a pause prevented from closing."""
        eligible = [connection for connection in self._open.get(resource, ()) if self._is_accountable(connection.host)]
        if len(eligible) > 1 and not self._is_move(eligible):
            who = " and ".join(f"{connection.host.name} (token {connection.token})" for connection in eligible)
            self._violate(f"{resource} is held by {who}")

    def check_all(self) -> None:
        for resource, connections in self._open.items():
            if len(connections) > 1:
                self.check(resource)

    def _is_move(self, connections: list[Connection]) -> bool:
        tokens = {connection.token for connection in connections}
        return len(connections) == len(tokens) == 2 and all(map(self._may_overlap, connections))

    def _out_of_order(self, connection: Connection, what: str) -> None:
        if not self._may_overlap(connection):
            self._violate(what)

    def _is_accountable(self, host: Host) -> bool:
        return not host.paused and self._now() - host.thawed_at > THAW_S

    def _violate(self, what: str) -> None:
        self.violations.append(f"{self._now():.4f} {what}")
        self._trace(f"VIOLATION {what}")
