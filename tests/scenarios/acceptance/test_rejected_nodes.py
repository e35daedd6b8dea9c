"""Foreign nodes, and voters that lost their data, hold nothing and are told why."""

import os
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from pydrm.system.address import split_address
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, Scenario, make_scenario
from tests.support.waiting import PATIENCE_S, wait_until

GROWTH_BYTES_MAX = 48 * 1024 * 1024
BARRAGE_S = 6.0


def rejections(scenario: Scenario, name: str, other: str) -> list[str]:
    """The lines in *name*'s log which say that one of the two refuses the other."""
    return [
        line
        for line in scenario.cluster[name].log().splitlines()
        if f"rejected {other!r}" in line or f"{other} rejected this node" in line
    ]


def wait_refused(scenario: Scenario, name: str, others: str) -> None:
    """Wait until *name* and each of *others* have logged the rejection. Startup time depends on the machine."""
    wait_until(
        lambda: all(rejections(scenario, other, name) and rejections(scenario, name, other) for other in others),
        lambda: f"{name} is not refused after {PATIENCE_S:.0f} s",
    )


def test_returning_empty_voter_is_rejected_and_does_not_count(tmp_path: Path) -> None:
    """It may have voted before losing its data. A quorum that includes it could lose an acknowledged entry."""
    with make_scenario(tmp_path, resources=300) as scenario:
        scenario.start_all()
        killed_s = scenario.cluster["c"].kill()
        scenario.settle("ab", killed_s)
        scenario.cluster["c"].wipe()

        returned_s = scenario.cluster.start("c")
        wait_refused(scenario, "c", "ab")
        scenario.witness.watch(2 * LEASE_TTL_S)

        assert scenario.diary.stays(since_s=returned_s, nodes="c") == []
        assert scenario.diary.ended(returned_s) == []
        for other in "ab":
            for [line] in (rejections(scenario, other, "c"), rejections(scenario, "c", other)):
                assert "data directory is not the one that the cluster knows" in line

        scenario.cluster["b"].kill()
        assert scenario.witness.wait_until(lambda diary: not diary.held(), timeout_s=PATIENCE_S)
        scenario.witness.watch(LEASE_TTL_S)
        assert scenario.diary.held() == {}
        assert scenario.add(["late"], at="a", timeout_s=2).exit_code == 4
        scenario.verify()


def test_untrusted_peer_is_rejected_with_one_log_line_on_each_side(tmp_path: Path) -> None:
    with make_scenario(tmp_path, resources=30) as scenario:
        scenario.start_all()
        outsider = scenario.cluster.add_stranger("x", cluster="invoices")

        started_s = outsider.start()
        wait_refused(scenario, "x", "abc")
        scenario.witness.watch(2 * LEASE_TTL_S)

        assert scenario.diary.stays(nodes="x") == []
        assert scenario.diary.ended(started_s) == []
        for voter in "abc":
            [line] = rejections(scenario, voter, "x")
            assert "belongs to cluster" in line
            assert len(rejections(scenario, "x", voter)) == 1
        scenario.verify()


# --- who only wants to do harm ---------------------------------------------------------------------------------------


def says_garbage(one: socket.socket) -> Iterator[None]:
    """Send garbage for as long as the node accepts it."""
    while True:
        one.send(os.urandom(64 * 1024))
        yield


def promises_a_long_frame(one: socket.socket) -> Iterator[None]:
    """Announce a 4 GiB frame and start sending it."""
    one.send(b"\xff\xff\xff\xff")
    while True:
        one.send(bytes(256 * 1024))
        yield


def promises_what_may_be(one: socket.socket) -> Iterator[None]:
    """Send the largest frame allowed before the Hello, except for its last byte."""
    one.send((16 * 1024).to_bytes(4, "little") + bytes(16 * 1024 - 1))
    while True:
        yield


def drips(one: socket.socket) -> Iterator[None]:
    """A byte now and then, of a frame that is never whole (slow loris)."""
    one.send((1000).to_bytes(4, "little"))
    while True:
        one.send(b"\x99")
        yield


def opens_half(one: socket.socket) -> Iterator[None]:
    """Close the sending half of the connection, and keep the other one open."""
    one.shutdown(socket.SHUT_WR)
    while True:
        yield


HARM: list[Callable[[socket.socket], Iterator[None]]] = [
    says_garbage,
    promises_a_long_frame,
    promises_what_may_be,
    drips,
    opens_half,
]


class Intruder:
    """Connects to *address*, misbehaves until it is disconnected, and reconnects."""

    def __init__(self, address: str, harm: Callable[[socket.socket], Iterator[None]]) -> None:
        self._address = split_address(address)
        self._harm = harm
        self._one: socket.socket | None = None
        self.thrown_out = 0

    def go_on(self) -> None:
        try:
            if self._one is None:
                self._one = socket.create_connection(self._address, timeout=1.0)
                self._one.setblocking(False)
                self._steps = self._harm(self._one)
            if self._is_closed(self._one):
                raise ConnectionResetError
            next(self._steps, None)
        except BlockingIOError:
            pass  # the node does not take it as fast
        except OSError:
            self.thrown_out += 1
            self.leave()

    def leave(self) -> None:
        if self._one is not None:
            self._one.close()
            self._one = None

    def _is_closed(self, one: socket.socket) -> bool:
        """Return whether the node has closed the connection. Received data is discarded."""
        try:
            return one.recv(64 * 1024) == b""
        except BlockingIOError:
            return False


def memory_bytes(pid: int) -> int:
    """Return the physical memory of the process; see proc_pid_statm(5)."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.linux
def test_hostile_clients_cost_no_resources_and_little_memory(tmp_path: Path) -> None:
    """Garbage, endless frames, slow frames and half-open connections: ten of each at every node, repeatedly."""
    with make_scenario(tmp_path, resources=60) as scenario:
        scenario.start_all()
        nodes = [scenario.cluster[name] for name in "abc"]
        before = [memory_bytes(node.pid) for node in nodes]
        addresses = [scenario.cluster.settings(name)["bind"] for name in "abc"]
        intruders = [Intruder(address, harm) for address in addresses for harm in HARM for _ in range(10)]
        growth = 0

        begun_s = time.monotonic()
        while time.monotonic() < begun_s + BARRAGE_S:
            for intruder in intruders:
                intruder.go_on()
            growth = max(growth, *(memory_bytes(node.pid) - was for node, was in zip(nodes, before, strict=True)))
            time.sleep(0.02)  # so that they are as many as they are, and not as fast as this machine lets them be
        added = scenario.add(["meanwhile"], at="b")
        for intruder in intruders:
            intruder.leave()

        assert added.exit_code == 0, added.stderr
        assert all(node.running for node in nodes)
        assert scenario.diary.ended(begun_s) == []
        assert growth < GROWTH_BYTES_MAX
        assert sum(intruder.thrown_out for intruder in intruders) > len(intruders)
        scenario.settle("abc", begun_s, [*scenario.ids, "meanwhile"])
        scenario.verify()
