"""A name with several addresses, of which some do not answer or refuse."""

import asyncio
import contextlib
import socket
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from pydrm.errors import Fenced
from pydrm.handlers.net import dial as dialling
from pydrm.handlers.net.dial import dial
from tests.handlers.holds import lone_context
from tests.handlers.silent import silence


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
        context = lone_context()
        began_s = time.monotonic()
        with await dial(context, "127.0.0.2,127.0.0.1", port, timeout_s=600) as sock:
            assert 0.2 < time.monotonic() - began_s < 20
            assert sock.getpeername()[0] == "127.0.0.1"
            # Nothing is left of the other try.
            assert [other.fileno() for other in context.services.fence.sockets] == [-1, sock.fileno()]

    with listener("127.0.0.1") as port, silence("127.0.0.2", port):
        asyncio.run(scenario(port))


@pytest.mark.parametrize("host", ["refuses,no route", "no route,refuses"])
@pytest.mark.usefixtures("named")
def test_a_refusal_is_reported_in_either_order(monkeypatch: pytest.MonkeyPatch, host: str) -> None:
    """Only a refusal shows that the failure is the third party's. A host without IPv6 tries that family last."""

    async def connect(guard: object, to: Any) -> None:
        raise ConnectionRefusedError if to[1][0] == "refuses" else OSError("network is unreachable")

    monkeypatch.setattr(dialling, "_connect", connect)
    context = lone_context()

    with pytest.raises(ConnectionRefusedError):
        asyncio.run(dial(context, host, 80, timeout_s=600))


@pytest.mark.linux
@pytest.mark.usefixtures("named")
def test_after_a_refusal_the_next_address_is_tried_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialling, "HEAD_START_S", 60)

    async def scenario(port: int) -> None:
        context = lone_context()
        with await asyncio.wait_for(dial(context, "127.0.0.2,127.0.0.3,127.0.0.1", port, timeout_s=10), 5) as sock:
            assert sock.getpeername()[0] == "127.0.0.1"
        with pytest.raises(ConnectionRefusedError):
            await dial(context, "127.0.0.2,127.0.0.3", port, timeout_s=10)

    with listener("127.0.0.1") as port:
        asyncio.run(scenario(port))


@pytest.mark.linux
@pytest.mark.usefixtures("named")
def test_addresses_that_do_not_answer_are_named_after_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialling, "HEAD_START_S", 0)  # the second address must have refused before the timeout

    async def scenario(port: int) -> None:
        context = lone_context()
        with pytest.raises(TimeoutError, match=r"no response from 127\.0\.0\.2 within 0\.4 s"):
            await dial(context, "127.0.0.2,127.0.0.3", port, timeout_s=0.4)
        assert {sock.fileno() for sock in context.services.fence.sockets} == {-1}

    with listener("127.0.0.1") as port, silence("127.0.0.2", port):
        asyncio.run(scenario(port))


@pytest.mark.linux
@pytest.mark.usefixtures("named")
def test_ended_hold_cancels_all_attempts() -> None:
    def guard(sock: socket.socket, *, shared: bool) -> None:
        raise Fenced("over")

    async def scenario() -> None:
        context = SimpleNamespace(lease=SimpleNamespace(guard=guard), attempts=lone_context().attempts)
        with pytest.raises(Fenced):
            await dial(context, "127.0.0.2,127.0.0.1", 1, timeout_s=10)

    asyncio.run(scenario())


def test_ipv6_and_ipv4_alternate() -> None:
    six, four = [(socket.AF_INET6, (f"::{n}", 1, 0, 0)) for n in (1, 2, 3)], [(socket.AF_INET, ("127.0.0.1", 1))]

    assert dialling._interleave([*six, *four]) == [six[0], four[0], six[1], six[2]]


def test_after_a_failure_the_hold_has_a_probe_for_the_same_address() -> None:
    """The probe needs no hold, and sends nothing."""

    async def scenario() -> None:
        context = lone_context()
        with socket.socket() as server:
            server.bind(("127.0.0.1", 0))
            with pytest.raises(ConnectionRefusedError):
                await dial(context, *server.getsockname(), timeout_s=10)
            with pytest.raises(ConnectionRefusedError):
                await context.attempts.probe()

            server.listen()
            await context.attempts.probe()
            with server.accept()[0] as accepted:
                assert accepted.recv(1) == b""
            assert len(context.services.fence.sockets) == 1

            with await dial(context, *server.getsockname(), timeout_s=10):
                assert context.attempts.probe is None

    asyncio.run(scenario())
