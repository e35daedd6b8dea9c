"""
The test kind "held": a well-behaved handler that keeps one connection to the simulated third party.

The handler occasionally saves a position as its checkpoint, and the next holder resumes from there. At each multiple of
`INSTANT_S` in wall-clock time it raises its node's watermark, then performs an action that must not be repeated.

The resource's `mood` field makes the handler misbehave:

    slow        opens slowly
    raises      fails occasionally
    stubborn    exits slightly too late when it is cancelled
    refuses     ignores cancellation until all faults are cleared

Its `before_close` field makes the handler register a function that "finishes", "hangs", "raises" or "refuses".
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from functools import partial
from math import floor
from typing import cast

from pydrm.agent.handles.interface.hold import Hold, context_of
from pydrm.system.clock import Clock, Random
from pydrm.testing.simulation.third_party import Connection, Host, SimThirdParty

__all__ = ["INSTANT_S", "held_by"]

INSTANT_S = 1.0
# The factor by which handlers slow down while the third party is quiet.
_QUIET_FACTOR = 200


def held_by(host: Host, third_party: SimThirdParty, random: Random, clock: Clock) -> Callable[[Hold], Awaitable[None]]:
    """Return the handler of the kind "held" for nodes on *host*."""

    async def held(hold: Hold) -> None:
        def mood() -> object:
            return hold.resource.get("mood") if third_party.moody else None

        position, instant = hold.last_checkpoint or (0, floor(clock.wall() / INSTANT_S) + 1)
        if hold.last_watermark >= instant * INSTANT_S:
            instant = floor(hold.last_watermark / INSTANT_S) + 1
        connection = third_party.make_connection(host, hold.resource.id, hold.token)
        try:
            # A hold needs only `shutdown` and `fileno` of a socket, and the connection has both.
            hold.guard(cast(socket.socket, connection))
            context_of(hold).attempts.connecting(partial(third_party.probe, host))
            await connection.connect()
            context_of(hold).attempts.connected()
            await asyncio.sleep(random.random() * (1.0 if mood() == "slow" else 0.01))
            if mood() == "raises" and random.random() < 0.3:
                raise RuntimeError("simulated handler failure")
            hold.ready()
            if behaviour := hold.resource.get("before_close"):
                hold.before_close(partial(_finish_work, hold, connection, random, behaviour))
            third_party.went_on(connection, position)
            await hold.checkpoint([position, instant])
            while connection.open:
                await asyncio.sleep((0.1 + 0.4 * random.random()) * (_QUIET_FACTOR if third_party.quiet else 1))
                if connection.open and hold.valid:
                    connection.act()
                if random.random() < 0.05:
                    position += 1
                    await hold.checkpoint([position, instant])
                    third_party.got_to(connection, position)
                if clock.wall() >= instant * INSTANT_S:
                    await hold.raise_watermark(instant * INSTANT_S, patience=0.05)
                    if connection.open and hold.valid:
                        connection.do_once(instant)
                    # Skip the instants that have passed in the meantime.
                    instant = max(instant, floor(clock.wall() / INSTANT_S)) + 1
                if mood() == "raises" and random.random() < 0.05:
                    raise RuntimeError("simulated handler failure")
        except asyncio.CancelledError:
            if mood() == "stubborn":
                await asyncio.sleep(random.random() * 0.6)
            while mood() == "refuses":
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(0.1)
            raise
        finally:
            connection.close()
            if hold.valid:
                hold.note_checkpoint([position, instant])

    return held


async def _finish_work(hold: Hold, connection: Connection, random: Random, behaviour: object) -> None:
    """Act for the resource until the work is done. Like an SDK's listener, this doesn't check `hold.valid`."""
    third_party, is_guarded = connection.third_party, context_of(hold).services.fence.is_guarded(hold.token)
    steps = int(10 * random.random())
    while steps > 0 or (third_party.moody and behaviour in ("hangs", "refuses")):
        steps -= 1
        with suppress(asyncio.CancelledError) if behaviour == "refuses" else nullcontext():
            await asyncio.sleep(0.1)
        # An unguarded handler has other ways to reach the third party. After a pause, nothing can stop it in time.
        if (connection.open or not is_guarded) and third_party._is_accountable(connection.host):
            connection.act()
    if behaviour == "raises":
        raise RuntimeError("simulated failure of before_close")
