"""`Proxy`: a proxy on loopback that speaks HTTP, SOCKS 4, 4A and 5 on one port, and notes what it is asked for."""

import asyncio
import contextlib
import ipaddress
import ssl
from urllib.parse import urlsplit

from pydrm.handlers.net.abort import abort

__all__ = ["Proxy"]


class Proxy:
    """
    An async context manager.

    Attributes:
        port: The listening port.
        url: The proxy's URL for HTTP.
        asked: The request of each connection, such as "CONNECT a.example:443" or "SOCKS5 a.example:443".
        headers: The headers of the last HTTP request, in lower case.
        names: The address of each host that the proxy can resolve.
        refusal: The response to each CONNECT, instead of connecting.
        user: If set, the user and password that SOCKS 5 requires.
    """

    def __init__(self, *, tls: ssl.SSLContext | None = None, names: dict[str, str] | None = None) -> None:
        self.port = 0
        self.url = ""
        self.asked: list[str] = []
        self.headers: dict[str, str] = {}
        self.names = {"127.0.0.1": "127.0.0.1", **(names or {})}
        self.refusal = b""
        self.user: tuple[str, str] | None = None
        self._tls = tls
        self._writers: set[asyncio.StreamWriter] = set()

    async def __aenter__(self) -> Proxy:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=self._tls)
        self.port = self._server.sockets[0].getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        for writer in self._writers:
            abort(writer.transport)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.add(writer)
        with contextlib.suppress(OSError, EOFError):
            first = await reader.readexactly(1)
            greet = {b"\x05": self._socks_5, b"\x04": self._socks_4}.get(first)
            if greet is not None:
                host, port, granted = await greet(reader, writer)
                onward = b""
            else:
                host, port, granted, onward = await self._http(first + await reader.readuntil(b"\r\n\r\n"), writer)
            if host:
                far_reader, far_writer = await asyncio.open_connection(self.names[host], port)
                self._writers.add(far_writer)
                writer.write(granted)
                far_writer.write(onward)
                await asyncio.gather(_pour(reader, far_writer), _pour(far_reader, writer))
        writer.close()

    async def _http(self, head: bytes, writer: asyncio.StreamWriter) -> tuple[str, int, bytes, bytes]:
        first, *lines = head.decode().split("\r\n")
        method, target, _ = first.split(" ")
        self.asked.append(f"{method} {target}")
        self.headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
        if self.refusal:
            writer.write(self.refusal)
            return "", 0, b"", b""
        if method == "CONNECT":
            host, _, port = target.rpartition(":")
            return host.strip("[]"), int(port), b"HTTP/1.0 200 Connection established\r\n\r\n", b""
        url = urlsplit(target)
        onward = head.replace(target.encode(), target[target.index("/", 8) :].encode(), 1)
        return str(url.hostname), url.port or 80, b"", onward

    async def _socks_5(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> tuple[str, int, bytes]:
        methods = await reader.readexactly((await reader.readexactly(1))[0])
        if self.user is None:
            writer.write(b"\x05\x00")
        else:
            assert 2 in methods
            writer.write(b"\x05\x02")
            await reader.readexactly(1)
            given = [(await reader.readexactly((await reader.readexactly(1))[0])).decode() for _ in range(2)]
            writer.write(b"\x01\x00" if tuple(given) == self.user else b"\x01\x01")
        kind = (await reader.readexactly(4))[3]
        if kind == 3:
            host = (await reader.readexactly((await reader.readexactly(1))[0])).decode()
        else:
            host = str(ipaddress.ip_address(await reader.readexactly({1: 4, 4: 16}[kind])))
        port = int.from_bytes(await reader.readexactly(2))
        self.asked.append(f"SOCKS5 {host}:{port}")
        if host not in self.names:
            writer.write(b"\x05\x04\x00\x01" + bytes(6))
            return "", 0, b""
        return host, port, b"\x05\x00\x00\x03\x04here\x00\x00"

    async def _socks_4(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> tuple[str, int, bytes]:
        await reader.readexactly(1)
        port = int.from_bytes(await reader.readexactly(2))
        address = ipaddress.ip_address(await reader.readexactly(4))
        await reader.readuntil(b"\0")
        by_name = int(address) < 256
        host = (await reader.readuntil(b"\0"))[:-1].decode() if by_name else str(address)
        self.asked.append(f"SOCKS4 {host}:{port}")
        if host not in self.names:
            writer.write(b"\x00\x5b" + bytes(6))
            return "", 0, b""
        return host, port, b"\x00\x5a" + bytes(6)


async def _pour(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
    writer.close()
