"""Connections can be aborted in any state."""

import asyncio
import ssl

from pydrm.handlers.net.abort import abort
from tests.handlers.self_signed import SelfSigned


def test_a_tls_connection_that_was_closed_twice_can_be_aborted(tmp_path):
    signed = SelfSigned(tmp_path / "server")

    async def scenario() -> None:
        ended = asyncio.Event()

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read()
            writer.close()
            ended.set()

        server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=signed.context())
        async with server:
            port = server.sockets[0].getsockname()[1]
            trusting = ssl.create_default_context(cafile=signed.certificate)
            _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trusting)
            writer.close()
            writer.close()
            abort(writer.transport)
            await ended.wait()

    asyncio.run(scenario())
