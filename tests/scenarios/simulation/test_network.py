"""The simulated network: what a stream does, and how it fails."""

import asyncio
from random import Random

import pytest

from pydrm.testing.simulation.host import SimHost
from pydrm.testing.simulation.network import _IN_FLIGHT_BYTES_MAX, SimNetwork
from pydrm.testing.simulation.scheduler import Scheduler


class Ear(asyncio.Protocol):
    def __init__(self) -> None:
        self.heard: list[tuple[float, bytes]] = []
        self.over = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.heard.append((SCHEDULER.now, data))

    def connection_lost(self, exc: Exception | None) -> None:
        self.over = True

    @property
    def text(self) -> bytes:
        return b"".join(data for _, data in self.heard)


SCHEDULER: Scheduler


def connected(seed: int = 1) -> tuple[SimNetwork, SimHost, SimHost, asyncio.Transport, Ear]:
    """Return hosts a and b, a stream between them, a's end of it, and b's listener."""
    global SCHEDULER
    SCHEDULER = Scheduler()
    network = SimNetwork(SCHEDULER, Random(seed))
    a, b = (SimHost(name, SCHEDULER, network, Random(seed)) for name in "ab")
    network.give_address("a", "127.0.1.1")
    network.give_address("b", "127.0.1.2")
    ears: list[Ear] = []

    def listen() -> Ear:
        ears.append(Ear())
        return ears[-1]

    network.listen(b, b.app, listen, "127.0.1.2", 1)
    dialled = []

    async def dial() -> None:
        dialled.append(await network.connect(a, a.app, asyncio.Protocol, "127.0.1.2", 1))

    a.app.call_soon(lambda: a.app.create_task(dial()))
    SCHEDULER.run_until(1.0)
    (transport, _), (ear,) = *dialled, ears
    return network, a, b, transport, ear


def test_data_arrives_in_order_regardless_of_chunking():
    _, _, _, transport, ear = connected()
    said = [b"%d " % number for number in range(1000)]

    for words in said:
        transport.write(words)
    SCHEDULER.run_until(2.0)

    assert ear.text == b"".join(said)
    pieces = {data for _, data in ear.heard}
    assert pieces - set(said), "nothing arrived in two pieces"


def test_delayed_data_arrives_in_one_burst():
    """TCP retransmits once the path is restored."""
    network, _, _, transport, ear = connected()

    network.cut("a", "b")
    for number in range(9):
        transport.write(b"%d" % number)
    SCHEDULER.run_until(3.0)
    assert ear.heard == []
    network.heal("a", "b")
    SCHEDULER.run_until(4.0)

    assert ear.text == b"012345678"
    assert len(ear.heard) <= 2
    assert ear.heard[0][0] - 3.0 < 0.01


def test_delayed_data_arrives_after_the_sender_closes():
    """The sender may be using another stream by then, so an old message can arrive after a newer one."""
    network, _, _, transport, ear = connected()

    network.cut("a", "b")
    transport.write(b"old news")
    transport.close()
    SCHEDULER.run_until(3.0)
    assert not ear.over
    network.heal("a", "b")
    SCHEDULER.run_until(4.0)

    assert ear.text == b"old news"
    assert ear.over


def test_delayed_data_is_lost_if_the_sender_aborts():
    network, _, _, transport, ear = connected()

    network.cut("a", "b")
    transport.write(b"never mind")
    transport.abort()
    network.heal("a", "b")
    SCHEDULER.run_until(3.0)

    assert ear.text == b""
    assert ear.over


def test_killed_process_flushes_its_socket_and_a_dead_host_sends_nothing():
    for power, text in ((False, b"farewell"), (True, b"")):
        network, a, _, transport, ear = connected()

        network.cut("a", "b")
        transport.write(b"farewell")
        a.kill(power=power)
        network.heal("a", "b")
        SCHEDULER.run_until(3.0)

        assert ear.text == text
        assert ear.over is not power


@pytest.mark.parametrize("obstacle", ["narrow", "cut", "frozen"])
def test_write_buffer_holds_what_exceeds_the_bytes_in_flight(obstacle: str):
    network, _, b, transport, ear = connected()
    match obstacle:
        case "narrow":
            network._sending_s = lambda source, target, size: 100 * size / _IN_FLIGHT_BYTES_MAX
        case "cut":
            network.cut("a", "b")
        case "frozen":
            b.pause()

    transport.write(bytes(_IN_FLIGHT_BYTES_MAX - 1))
    assert transport.get_write_buffer_size() == 0
    transport.write(b"last")
    SCHEDULER.run_until(2.0)
    assert transport.get_write_buffer_size() == 3

    network.heal("a", "b")
    b.resume()
    SCHEDULER.run_until(200.0)
    assert transport.get_write_buffer_size() == 0
    assert ear.text[_IN_FLIGHT_BYTES_MAX - 1 :] == b"last"


@pytest.mark.parametrize(("ending", "rest"), [("close", b"last"), ("abort", b""), ("kill", b"")])
def test_only_a_graceful_close_flushes_the_write_buffer(ending: str, rest: bytes):
    _, a, _, transport, ear = connected()

    transport.write(bytes(_IN_FLIGHT_BYTES_MAX) + b"last")
    {"close": transport.close, "abort": transport.abort, "kill": a.kill}[ending]()
    SCHEDULER.run_until(2.0)

    assert (len(ear.text), ear.text.lstrip(b"\0")) == (_IN_FLIGHT_BYTES_MAX + len(rest), rest)
    assert ear.over


def test_frozen_process_does_not_empty_its_write_buffer():
    _, a, _, transport, ear = connected()

    transport.write(bytes(_IN_FLIGHT_BYTES_MAX) + b"last")
    a.pause()
    SCHEDULER.run_until(2.0)
    assert len(ear.text) == _IN_FLIGHT_BYTES_MAX

    a.resume()
    SCHEDULER.run_until(3.0)
    assert ear.text.endswith(b"last")


def test_overlapping_host_stalls_end_at_the_later_time():
    _, a, _, _, _ = connected()
    ran: list[float] = []

    a.block_app(5.0)
    a.block_app(1.0)
    a.app.call_soon(lambda: ran.append(SCHEDULER.now))
    SCHEDULER.run_until(10.0)

    assert 6.0 <= ran[0] < 6.1


def test_a_loop_that_is_blocked_again_while_it_catches_up_keeps_its_order():
    _, _, host, _, _ = connected()
    ran = []

    def event(number: int) -> None:
        ran.append(number)
        host.block_app(2.5e-6)  # so briefly that more events fall due before the earlier ones have run

    host.block_app(0.1)
    for number in range(20):
        SCHEDULER.call_later(0.09999 + number * 1e-6, lambda number=number: host.app.call_soon(event, number))
    SCHEDULER.run_until(2.0)

    assert ran == list(range(20))
