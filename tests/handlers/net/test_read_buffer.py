"""TLS connections share a read buffer, and never see each other's bytes."""

import asyncio
import socket
import ssl
import sys
from hashlib import shake_128
from random import Random

import pytest
import uvloop

from pydrm.handlers.net import read_buffer
from pydrm.handlers.net.read_buffer import share_read_buffer
from tests.handlers.self_signed import SelfSigned

COUNT = 24
SIZE = 700_000  # several times the buffer, so that the socket itself is paused too

if_checked = pytest.mark.skipif(
    sys.version_info[:2] not in read_buffer.CHECKED_VERSIONS,
    reason="this version of asyncio has not been checked; see pydrm/handlers/net/read_buffer.py",
)


def stream_of(number):
    return shake_128(bytes([number])).digest(SIZE)


class Reader(asyncio.Protocol):
    """Pauses at random while the other connections continue."""

    def __init__(self, number):
        self.random = Random(number)
        self.data = bytearray()
        self.pauses = 0
        self.done = asyncio.get_running_loop().create_future()

    def data_received(self, data):
        self.data += data
        if len(self.data) >= SIZE:
            self.done.set_result(None)
        elif not self.pauses or self.random.random() < 0.5:
            self.pauses += 1
            self.transport.pause_reading()
            asyncio.get_running_loop().call_later(self.random.random() / 50, self.transport.resume_reading)


async def exchange(party, *, layers=1, count=COUNT):
    """Return each connection's reader and its buffers, after all have received their streams at the same time."""
    loop = asyncio.get_running_loop()
    trusted = ssl.create_default_context(cafile=party.certificate)
    # No inner handshake may begin before its server expects it.
    outer_done = asyncio.Barrier(2 * count)

    async def serve(reader, writer):
        if layers == 2:
            await outer_done.wait()
            await writer.start_tls(party.context())
        (number,) = await reader.readexactly(1)
        random, data, sent = Random(number), stream_of(number), 0
        while sent < SIZE:
            size = random.choice((1, 100, 5_000, 20_000, 100_000))
            writer.write(data[sent : sent + size])
            sent += size
            await writer.drain()
            await asyncio.sleep(0)
        await reader.read(1)
        writer.close()

    async def connect(number, address):
        reader, sock = Reader(number), socket.create_connection(address)
        share_read_buffer(sock)
        transport, _ = await loop.create_connection(lambda: reader, sock=sock, ssl=trusted, server_hostname=address[0])
        transports = [transport]
        if layers == 2:
            await outer_done.wait()
            share_read_buffer(transport.get_extra_info("socket"))
            transports.append(await loop.start_tls(transport, reader, trusted, server_hostname=address[0]))
        reader.transport = transports[-1]
        reader.transport.write(bytes([number]))
        await reader.done
        buffers = [one._ssl_protocol._ssl_buffer for one in transports if hasattr(one, "_ssl_protocol")]
        reader.transport.close()
        return reader, buffers

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=party.context()) as server:
        return await asyncio.gather(*(connect(number, server.sockets[0].getsockname()) for number in range(count)))


def buffer_count(found):
    assert [number for number, (reader, _) in enumerate(found) if reader.data != stream_of(number)] == []
    assert all(reader.pauses for reader, _ in found)
    return len({id(buffer) for _, buffers in found for buffer in buffers})


@pytest.fixture
def party(tmp_path):
    return SelfSigned(tmp_path / "party")


@pytest.mark.costly
@if_checked
@pytest.mark.parametrize("layers", [1, 2])
def test_interleaved_connections_with_paused_readers_get_their_own_bytes(party, layers):
    assert buffer_count(asyncio.run(exchange(party, layers=layers))) == 1


@if_checked
def test_each_loop_has_its_own_buffer(party):
    assert buffer_count([asyncio.run(exchange(party, count=2))[number] for number in range(2)]) == 2


def test_unchecked_python_version_keeps_its_buffers(party, monkeypatch):
    monkeypatch.setattr(read_buffer, "CHECKED_VERSIONS", ())

    assert buffer_count(asyncio.run(exchange(party, count=3))) == 3


def test_uvloop_is_left_alone(party):
    assert buffer_count(uvloop.run(exchange(party, count=3))) == 0
