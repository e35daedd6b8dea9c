"""Dialling a name that has several addresses, in each order, and the reasons that remain if none of them works."""

import asyncio
import logging
import socket
from collections.abc import Iterator

import pytest

from pydrm.engine.links import dialler, prober
from pydrm.engine.links.frames import Probe, ProbeResponse, ReplicaStatus
from pydrm.testing.ports import Ports
from tests.engine.loops import on_a_loop
from tests.engine.peers import Peer, running
from tests.engine.raw_peers import Addresses
from tests.handlers.silent import silence
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.linux

WORKS, DROPS, REFUSES, OTHER_NODE = (f"127.0.0.{number}" for number in (1, 2, 3, 4))


class Network:
    """Node b has the name b.test, whose addresses are in `records`."""

    def __init__(self, ports: Ports) -> None:
        self.real = Addresses(ports)
        self.port = int(self.real["b"].rpartition(":")[2])
        self.name = f"b.test:{self.port}"
        self.records: list[str] = []
        self.lookups = 0
        self.a = Peer("a", {"a": self.real["a"], "b": self.name}, "b")

    def getaddrinfo(self, host: str, *_: object, **__: object) -> list[object]:
        self.lookups += 1
        if not self.records:
            raise socket.gaierror(socket.EAI_NONAME, "unknown name")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 0)) for address in self.records]


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    monkeypatch.setattr(dialler, "CONNECT_TIMEOUT_S", 0.2)
    monkeypatch.setattr(dialler, "_BACKOFF_MAX_S", 0.05)
    with Ports() as ports:
        network = Network(ports)
        with silence(DROPS, network.port):
            monkeypatch.setattr(socket, "getaddrinfo", network.getaddrinfo)
            yield network


@pytest.mark.parametrize("step", [1, -1], ids=["first", "last"])
@pytest.mark.parametrize("broken", [DROPS, REFUSES, OTHER_NODE], ids=["drops", "refuses", "other node"])
@on_a_loop
async def test_one_working_address_is_enough(network: Network, broken: str, step: int) -> None:
    network.records = [broken, WORKS][::step]
    other = Peer("c", {"c": f"{OTHER_NODE}:{network.port}"}, "")

    async with running(other, Peer("b", network.real, ""), network.a):
        await until(lambda: network.a.links == ["b"] and not network.a.problem)

        assert network.a.transport.dial_failures == {}


@pytest.mark.parametrize("step", [1, -1])
@on_a_loop
async def test_each_address_is_reported_with_its_own_reason(network: Network, step: int) -> None:
    reasons = {DROPS: "no response within 0.2 s", REFUSES: "connection refused"}
    network.records = [*reasons][::step]
    expected = ", and at ".join(f"{network.name}, which is {ip}: {reasons[ip]}" for ip in network.records)

    async with running(network.a):
        await until(lambda: network.a.transport.dial_failures == {"b": f"b at {expected}"})

        assert network.a.problem == ""


@on_a_loop
async def test_the_reason_follows_the_latest_attempt_and_ends_with_a_link(network: Network) -> None:
    def says(text: str) -> bool:
        return network.a.transport.dial_failures.get("b", "").endswith(text)

    async with running(network.a):
        await until(lambda: says(f"{network.name}: the DNS lookup failed: unknown name"))
        async with await asyncio.start_server(lambda _, writer: writer.close(), REFUSES, network.port):
            network.records = [REFUSES]
            await until(lambda: says("connected, but the handshake did not finish"))
        async with running(Peer("b", network.real, "a")):
            await until(lambda: network.a.links == ["b"] and not network.a.transport.dial_failures)


@on_a_loop
async def test_an_outage_is_logged_once(network: Network, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "pydrm")
    network.records = [REFUSES]

    async with running(network.a):
        await until(lambda: network.lookups >= 12)

    [record] = [record for record in caplog.records if record.getMessage().startswith("cannot reach")]
    assert record.levelname == "INFO"
    assert record.getMessage().startswith(f"cannot reach b at {network.name}")


@pytest.mark.parametrize("records", [[DROPS, REFUSES, WORKS], [WORKS, DROPS]], ids=["last", "first"])
@on_a_loop
async def test_a_probe_finds_the_working_address(
    network: Network, monkeypatch: pytest.MonkeyPatch, records: list[str]
) -> None:
    """A replica may advertise a name."""
    monkeypatch.setattr(prober, "CONNECT_TIMEOUT_S", 0.2)
    network.records = records
    status = ReplicaStatus("orders", "b", "id-b", "voter", network.name)
    b = Peer("b", network.real, "", probed=lambda probe: ProbeResponse(status, ""))

    async with running(b), asyncio.timeout(PATIENCE_S):
        # As in discovery, which repeats its probes: a busy machine can miss the short timeout.
        while (response := await network.a.transport.prober.probe(network.name, Probe(status), 0.15)) == prober.SILENT:
            pass

    assert response == ProbeResponse(status, "")
