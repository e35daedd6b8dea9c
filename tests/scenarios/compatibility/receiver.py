"""`Receiver`: a webhook receiver on loopback that gives every event the same response and records it."""

import asyncio
import re
from typing import Self


class Receiver:
    """
    Args:
        port: 0: any free one.

    Attributes:
        events: (path, id of the event), in the order in which they came.
    """

    def __init__(self, status: int, host: str = "127.0.0.1", port: int = 0) -> None:
        self.events: list[tuple[str, str]] = []
        self._status = status
        self._host = host
        self._port = port
        self._server: asyncio.Server | None = None

    @property
    def url(self) -> str:
        assert self._server is not None, "it does not listen"
        return "http://{}:{}".format(*self._server.sockets[0].getsockname())

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._answer, self._host, self._port)
        return self

    async def __aexit__(self, *error: object) -> None:
        assert self._server is not None, "it was entered"
        self._server.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        await reader.readexactly(int(_header(head, "content-length")))
        self.events.append((head.split()[1], _header(head, "webhook-id")))
        writer.write(f"HTTP/1.1 {self._status} Said\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
        writer.close()


def _header(head: str, name: str) -> str:
    found = re.search(rf"(?im)^{name}: *(\S+)", head)
    assert found is not None, head
    return found[1]
