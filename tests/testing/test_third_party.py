"""The third party against real websocket clients."""

import asyncio
import socket
import ssl
import struct
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed, InvalidStatus

from pydrm.testing.diary import Diary, DiaryEntry, What
from pydrm.testing.third_party import ThirdParty
from tests.support.certificates import Certificates
from tests.support.waiting import PATIENCE_S, until

CLOSE_FRAME = b"\x88\x80\x00\x00\x00\x00"  # masked and empty


def run(scenario: Callable[[ThirdParty], Awaitable[None]]) -> None:
    async def run_scenario() -> None:
        async with ThirdParty() as third_party:
            await scenario(third_party)

    asyncio.run(run_scenario())


async def join(third_party: ThirdParty, resource: str, node: str = "a", token: int = 1) -> ClientConnection:
    url = third_party.url.format(id=resource, node=node, token=token)
    return await connect(url, compression=None, proxy=None, ping_interval=None, open_timeout=PATIENCE_S)


def raw_client(third_party: ThirdParty) -> socket.socket:
    return socket.create_connection(("127.0.0.1", third_party.port))


def request(resource: str, node: str, token: int) -> bytes:
    return (
        f"GET /r/{resource}?node={node}&token={token} HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\n"
        "Connection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    ).encode()


def whats(diary: Diary, resource: str) -> list[tuple[str, int, bool]]:
    return [(stay.node, stay.token, stay.lasts) for stay in diary.stays() if stay.resource == resource]


def test_connection_is_logged_before_the_client_sees_it() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        before_s = time.monotonic()

        await join(third_party, "r1", node="a", token=17)

        [stay] = third_party.diary.stays()
        assert (stay.resource, stay.node, stay.token, stay.lasts) == ("r1", "a", 17, True)
        assert before_s <= stay.from_s <= time.monotonic()

    run(scenario)


def test_accept_delay_postpones_the_handshake() -> None:
    async def scenario() -> None:
        async with ThirdParty(accept_delay_s=0.1) as third_party:
            before_s = time.monotonic()

            await join(third_party, "r1")

            [stay] = third_party.diary.stays()
            assert stay.from_s >= before_s + 0.09

    asyncio.run(scenario())


def test_handshakes_beyond_the_rate_wait_in_a_queue() -> None:
    third_party = ThirdParty(accept_delay_s=1, accepts_per_s=4)

    assert [third_party._queue_handshake(now) for now in (0, 0, 0, 0.5, 9, 9)] == [1, 1.25, 1.5, 1.25, 1, 1.25]


def test_tls_close_completes_but_counts_as_connected_until_the_client_closes(tmp_path: Path) -> None:
    certificates, pair = Certificates(tmp_path), tmp_path / "pair.pem"
    certificates.make("a")
    files = certificates.files("a")
    pair.write_bytes(files.cert.read_bytes() + files.key.read_bytes())
    context = ssl.create_default_context(cafile=files.ca)
    context.check_hostname = False

    def close_websocket(client: ssl.SSLSocket) -> list[bytes]:
        client.settimeout(PATIENCE_S)
        client.sendall(request("r1", "a", 1))
        client.recv(4096)
        client.sendall(CLOSE_FRAME)
        return [client.recv(4096), client.recv(4096)]

    async def scenario() -> None:
        async with ThirdParty(tls=pair) as third_party:
            with await asyncio.to_thread(context.wrap_socket, raw_client(third_party)) as client:
                assert await asyncio.to_thread(close_websocket, client) == [b"\x88\x00", b""]
                assert third_party.send("r1", "too late") == 0
                assert whats(third_party.diary, "r1") == [("a", 1, True)]
            await until(lambda: whats(third_party.diary, "r1") == [("a", 1, False)])

    asyncio.run(scenario())


def test_slow_close_hides_neither_a_gap_nor_an_overlap() -> None:
    lines: list[str] = []

    async def scenario() -> None:
        async with ThirdParty(listener=lambda entry: lines.append(entry.to_line())) as third_party:
            reader, writer = await asyncio.open_connection("127.0.0.1", third_party.port)
            writer.write(request("r1", "a", 1))
            await reader.readuntil(b"\r\n\r\n")
            writer.write(CLOSE_FRAME)
            await reader.read()
            await join(third_party, "r1", "b", 2)
            writer.close()
            await until(lambda: len(lines) == 3)

    asyncio.run(scenario())

    log = Diary(map(DiaryEntry.from_line, lines[:3]))
    old, new = log.stays()
    assert [(gap.from_s, gap.until_s) for gap in log.gaps(["r1"], old.from_s)] == [(old.closing_s, new.from_s)]
    assert [(overlap.from_s, overlap.until_s) for overlap in log.overlaps()] == [(new.from_s, old.until_s)]


def test_closing_handshake_ends_the_logged_connection() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        client = await join(third_party, "r1")

        await client.close()

        await until(lambda: whats(third_party.diary, "r1") == [("a", 1, False)])

    run(scenario)


def test_abort_ends_the_logged_connection_immediately() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        client = await join(third_party, "r1")

        client.transport.abort()

        await until(lambda: whats(third_party.diary, "r1") == [("a", 1, False)])

    run(scenario)


def test_closing_client_counts_as_connected_until_its_side_closes() -> None:
    """A client that has sent a close frame still has the connection."""

    async def scenario(third_party: ThirdParty) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", third_party.port)
        writer.write(request("r1", "a", 1))
        await reader.readuntil(b"\r\n\r\n")
        writer.write(CLOSE_FRAME)

        response = await reader.read()  # the server's closing frame, and the end of its side

        assert response == b"\x88\x00"
        assert whats(third_party.diary, "r1") == [("a", 1, True)]
        writer.close()
        await until(lambda: whats(third_party.diary, "r1") == [("a", 1, False)])

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("reset", [True, False])
def test_sequential_connections_are_never_logged_as_overlapping(reset: bool) -> None:
    """Also when the loop sees both in one iteration, or sees a reset one iteration after a request."""

    async def scenario(third_party: ThirdParty) -> None:
        for number in range(50):
            resource = f"r{number}"
            old = await asyncio.to_thread(raw_client, third_party)
            old.sendall(request(resource, "a", 1))
            await until(lambda: whats(third_party.diary, resource) == [("a", 1, True)])  # noqa: B023 (awaited here)
            new = await asyncio.to_thread(raw_client, third_party)
            await asyncio.sleep(0.002)  # until it is accepted

            if reset:
                old.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            old.close()
            new.sendall(request(resource, "b", 2))

            await until(lambda: whats(third_party.diary, resource) == [("a", 1, False), ("b", 2, True)])  # noqa: B023
            new.close()

        assert third_party.diary.overlaps() == []
        assert third_party.diary.tokens_out_of_order() == []

    run(scenario)


def test_fragmented_messages_are_recorded() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        client = await join(third_party, "r1")

        await client.send("subscribe")
        await client.send(["in ", "two parts"])

        await until(lambda: len(third_party.diary.messages("r1")) == 2)
        assert [event.text for event in third_party.diary.messages("r1")] == ["subscribe", "in two parts"]

    run(scenario)


def test_send_reaches_the_resources_connected_client() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        client = await join(third_party, "r1")
        await join(third_party, "r2")

        count = third_party.send("r1", "news")

        assert count == 1
        assert await client.recv() == "news"
        assert third_party.send("r3", "news") == 0

    run(scenario)


def test_drop_aborts_the_connections_of_one_resource() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        client = await join(third_party, "r1")
        await join(third_party, "r2")

        assert third_party.drop("r1") == 1

        with pytest.raises(ConnectionClosed):
            await client.recv()
        assert set(third_party.diary.held()) == {"r2"}

    run(scenario)


def test_a_resource_may_be_percent_encoded() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        await join(third_party, "a%2Fb%20c%C3%BC")

        assert list(third_party.diary.held()) == ["a/b cü"]

    run(scenario)


@pytest.mark.parametrize("target", ["/", "/r/", "/other?node=a", "/r/r1?node=a&token=many"])
def test_other_requests_are_rejected_and_not_logged(target: str) -> None:
    async def scenario(third_party: ThirdParty) -> None:
        with pytest.raises(InvalidStatus) as refused:
            await connect(f"ws://127.0.0.1:{third_party.port}{target}", proxy=None)

        assert refused.value.response.status_code == 404
        assert third_party.diary.stays() == []

    run(scenario)


def test_non_http_client_is_not_logged() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", third_party.port)

        writer.write(b"\x00" * 100 + b"\r\n\r\n")

        await reader.read()
        writer.close()
        assert third_party.diary.stays() == []
        await join(third_party, "r1")  # and the server lives

    run(scenario)


@pytest.mark.many_files
def test_concurrent_connections_are_each_logged_once() -> None:
    async def scenario(third_party: ThirdParty) -> None:
        await asyncio.gather(*(join(third_party, f"r{number}", token=number) for number in range(300)))

        assert third_party.diary.settled([f"r{number}" for number in range(300)], ["a"], 0) < time.monotonic()

    run(scenario)


def test_listener_receives_every_event_in_order() -> None:
    async def scenario() -> list[What]:
        heard: list[What] = []
        async with ThirdParty(listener=lambda event: heard.append(event.what)) as third_party:
            client = await join(third_party, "r1")
            await client.send("x")
            await client.close()
            await until(lambda: len(heard) == 3)
        return heard

    assert asyncio.run(scenario()) == [What.CONNECTED, What.MESSAGE, What.DISCONNECTED]


def test_server_stops_quietly_while_a_client_is_connected(tmp_path: Path) -> None:
    path = tmp_path / "diary.jsonl"
    command = [sys.executable, "-m", "pydrm.testing.third_party", "--diary", str(path)]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as server,
        socket.create_connection(("127.0.0.1", int(server.stdout.readline())), PATIENCE_S) as client,
    ):
        client.sendall(request("r1", "a", 1))
        assert client.recv(12) == b"HTTP/1.1 101"

        _, errors = server.communicate(timeout=PATIENCE_S)

    assert errors == b""
    assert len(path.read_text().splitlines()) == 2
