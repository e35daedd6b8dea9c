"""A name with several addresses, of which some do not answer or refuse."""

import asyncio
import contextlib
import socket
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from pydrm.agent.handles.interface.hold import context_of
from pydrm.errors import Fenced
from pydrm.handlers.net import dial as dialling
from pydrm.handlers.net.dial import dial
from tests.handlers.holds import attempts
from tests.handlers.silent import silence


class Guard:
    """A hold that notes its sockets."""

    def __init__(self) -> None:
        self.sockets: list[socket.socket] = []
        self._attempts = attempts()

    def guard(self, sock: socket.socket, *, shared: bool = False) -> None:
        self.sockets.append(sock)


@contextlib.contextmanager
def listener(host: str) -> Iterator[int]:
    with socket.create_server((host, 0)) as sock:
        yield sock.getsockname()[1]


@pytest.fixture
def named(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve each test hostname to the addresses that it is made of."""

    async def resolve(host: str, port: int) -> list[Any]:
        return [(socket.AF_INET, (address, port)) for address in host.split(",")]

    monkeypatch.setattr(dialling, "resolve", resolve)


@pytest.mark.linux
@pytest.mark.usefixtures("named")
def test_unresponsive_address_gets_a_head_start_and_the_full_timeout() -> None:
    async def scenario(port: int) -> None:
        hold: Any = Guard()
        began_s = time.monotonic()
        with await dial(hold, "127.0.0.2,127.0.0.1", port, timeout_s=600) as sock:
            assert 0.2 < time.monotonic() - began_s < 20
            assert sock.getpeername()[0] == "127.0.0.1"
            # Nothing is left of the other try.
            assert [other.fileno() for other in hold.sockets] == [-1, sock.fileno()]

    with listener("127.0.0.1") as port, silence("127.0.0.2", port):
        asyncio.run(scenario(port))


@pytest.mark.parametrize("host", ["refuses,no route", "no route,refuses"])
@pytest.mark.usefixtures("named")
def test_a_refusal_is_reported_in_either_order(monkeypatch: pytest.MonkeyPatch, host: str) -> None:
    """Only a refusal shows that the failure is the third party's. A host without IPv6 tries that family last."""

    async def connect(guard: object, to: Any) -> None:
        raise ConnectionRefusedError if to[1][0] == "refuses" else OSError("network is unreachable")

    monkeypatch.setattr(dialling, "_connect", connect)
    hold: Any = Guard()

    with pytest.raises(ConnectionRefusedError):
        asyncio.run(dial(hold, host, 80, timeout_s=600))


@pytest.mark.linux
@pytest.mark.usefixtures("named")
def test_after_a_refusal_the_next_address_is_tried_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialling, "HEAD_START_S", 60)

    async def scenario(port: int) -> None:
        hold: Any = Guard()
        with await asyncio.wait_for(dial(hold, "127.0.0.2,127.0.0.3,127.0.0.1", port, timeout_s=10), 5) as sock:
            assert sock.getpeername()[0] == "127.0.0.1"
        with pytest.raises(ConnectionRefusedError):
            await dial(hold, "127.0.0.2,127.0.0.3", port, timeout_s=10)

    with listener("127.0.0.1") as port:
        asyncio.run(scenario(port))


@pytest.mark.linux
@pytest.mark.usefixtures("named")
def test_addresses_that_do_not_answer_are_named_after_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialling, "HEAD_START_S", 0)  # the second address must have refused before the timeout

    async def scenario(port: int) -> None:
        hold: Any = Guard()
        with pytest.raises(TimeoutError, match=r"no response from 127\.0\.0\.2 within 0\.4 s"):
            await dial(hold, "127.0.0.2,127.0.0.3", port, timeout_s=0.4)
        assert {sock.fileno() for sock in hold.sockets} == {-1}

    with listener("127.0.0.1") as port, silence("127.0.0.2", port):
        asyncio.run(scenario(port))


@pytest.mark.linux
@pytest.mark.usefixtures("named")
def test_ended_hold_cancels_all_attempts() -> None:
    def guard(sock: socket.socket, *, shared: bool) -> None:
        raise Fenced("over")

    async def scenario() -> None:
        with pytest.raises(Fenced):
            await dial(SimpleNamespace(guard=guard, _attempts=attempts()), "127.0.0.2,127.0.0.1", 1, timeout_s=10)  # type: ignore[arg-type]

    asyncio.run(scenario())


def test_ipv6_and_ipv4_alternate() -> None:
    six, four = [(socket.AF_INET6, (f"::{n}", 1, 0, 0)) for n in (1, 2, 3)], [(socket.AF_INET, ("127.0.0.1", 1))]

    assert dialling._interleave([*six, *four]) == [six[0], four[0], six[1], six[2]]


def test_after_a_failure_the_hold_has_a_probe_for_the_same_address() -> None:
    """The probe needs no hold, and sends nothing."""

    async def scenario() -> None:
        hold: Any = Guard()
        with socket.socket() as server:
            server.bind(("127.0.0.1", 0))
            with pytest.raises(ConnectionRefusedError):
                await dial(hold, *server.getsockname(), timeout_s=10)
            with pytest.raises(ConnectionRefusedError):
                await context_of(hold).attempts.probe()

            server.listen()
            await context_of(hold).attempts.probe()
            with server.accept()[0] as accepted:
                assert accepted.recv(1) == b""
            assert len(hold.sockets) == 1

            with await dial(hold, *server.getsockname(), timeout_s=10):
                assert context_of(hold).attempts.probe is None

    asyncio.run(scenario())
