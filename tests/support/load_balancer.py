"""A TCP proxy in front of a local server, so that a test can drop the connections without stopping that server."""

import asyncio
import contextlib

from tests.support.waiting import until


class LoadBalancer:
    """
    Attributes:
        port: Where clients connect.
        is_down: New connections are dropped at once.
    """

    def __init__(self, server_port):
        self.is_down = False
        self._server_port = server_port
        self._transports = []

    async def __aenter__(self):
        self._listener = await asyncio.start_server(self._forward, "127.0.0.1", 0)
        self.port = self._listener.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *error):
        self._listener.close()
        self.drop()

    def drop(self):
        for transport in self._transports:
            transport.abort()

    def go_silent(self):
        """Forward nothing more on the open connections."""
        for transport in self._transports:
            transport.pause_reading()

    async def interrupt(self, state):
        """Drop all connections until the function *state* returns "retrying"."""
        self.is_down = True
        self.drop()
        await until(lambda: state() == "retrying")
        self.is_down = False

    async def _forward(self, reader, writer):
        if self.is_down:
            writer.transport.abort()
            return
        from_server, to_server = await asyncio.open_connection("127.0.0.1", self._server_port)
        self._transports += [writer.transport, to_server.transport]
        await asyncio.gather(_copy(reader, to_server), _copy(from_server, writer))


async def _copy(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(65536):
            writer.write(data)
