"""`Trial`: one peer, from the start of its holders to the stop of one, as the third party sees it."""

from __future__ import annotations

import json
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle
from pathlib import Path
from typing import Self

import attrs

from peers.processes import Process, machine_s
from peers.servers import commands
from pydrm.testing.diary import Diary
from pydrm.testing.ports import Ports
from pydrm.testing.witness import Witness

__all__ = ["Figures", "Idle", "Trial", "burning"]

NODES = ("a", "b", "c")
LOOK_S = 0.1
QUIET_S = 1.5  # without any event before things count as settled
IDLE_S = 10.0
SERVER_TIMEOUT_S = 20.0
ELECTION_S = 2.5  # of etcd


@attrs.frozen
class Figures:
    """
    What one event cost.

    Attributes:
        took_s: From the event until the last resource was held again; None: not all are.
        gaps_s: How long each resource that moved had no holder.
        twice: How many resources were held twice.
        holders_s, server_s: The processor time of the three holders, and of their server.
        others: How many cores the other processes of the machine used, without the third party.
    """

    took_s: float | None
    gaps_s: Sequence[float]
    twice: int
    holders_s: float
    server_s: float
    others: float


@attrs.frozen
class Idle:
    """Percents of a core that all holders and their server take at rest, and the memory of a holder."""

    holders: float
    server: float
    resident_mb: float


class Trial:
    """A context manager: when it is left, its processes end."""

    def __init__(self, kind: str, resources: int, directory: Path, servers: dict[str, str], ttl_s: float) -> None:
        self._kind = kind
        self._ttl_s = ttl_s
        self._directory = directory
        self._program = servers.get(kind)
        self._names = [f"r{number}" for number in range(resources)]
        self._closing = ExitStack()
        self._holders: dict[str, Process] = {}
        self._ended: list[Process] = []
        self._servers: dict[int, Process] = {}  # by port

    def __enter__(self) -> Self:
        with ExitStack() as closing:
            ports = closing.enter_context(Ports())
            self._witness = closing.enter_context(Witness(self._directory))
            closing.callback(self._end_all)
            self._addresses = {name: f"127.0.0.1:{ports.reserve()}" for name in NODES}
            if self._program is not None:
                self._start_servers(self._program, ports)
            self._closing = closing.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._closing.close()

    # --- what happens ------------------------------------------------------------------------------------------------

    def start(self) -> Figures:
        return self._measure(lambda: [self._start(name) for name in NODES], NODES)

    def idle(self) -> Idle:
        time.sleep(QUIET_S)
        before, server_before = self._used_s()
        time.sleep(IDLE_S)
        after, server_after = self._used_s()
        memory = [holder.resident_mb for holder in self._holders.values()]
        percent = 100 / IDLE_S
        return Idle((after - before) * percent, (server_after - server_before) * percent, sum(memory) / len(memory))

    def reconnect(self) -> Figures:
        """Have one holder close and open each of its connections: what a gap is without a move."""
        return self._measure(lambda: self._holders[NODES[-1]].send(signal.SIGUSR1), NODES)

    def kill(self) -> Figures:
        return self._measure(lambda: self._end(NODES[-1], signal.SIGKILL), NODES[:-1])

    def join(self) -> Figures:
        return self._measure(lambda: self._start(NODES[-1]), NODES)

    def stop(self) -> Figures:
        return self._measure(lambda: self._end(NODES[-1], signal.SIGTERM), NODES[:-1])

    def diary(self) -> Diary:
        return self._witness.diary()

    def log_tails(self) -> str:
        logs = sorted(self._directory.glob("*.log"))
        return "\n".join(f"{log.name}: {line:.300}" for log in logs for line in log.read_text().splitlines()[-5:])

    # --- measuring ---------------------------------------------------------------------------------------------------

    def _measure(self, act: Callable[[], object], nodes: Sequence[str]) -> Figures:
        holders_s, server_s = self._used_s()
        others_s, began_s = self._others_s(), time.monotonic()
        act()
        took_s = self._settle(began_s, nodes)
        after_s, server_after_s = self._used_s()
        others = (self._others_s() - others_s) / (time.monotonic() - began_s)
        diary = self._witness.diary()
        return Figures(
            took_s,
            [gap.seconds for gap in diary.gaps(self._seen(diary, began_s), began_s)],
            len({overlap.first.resource for overlap in diary.overlaps(began_s)}),
            after_s - holders_s,
            server_after_s - server_s,
            others,
        )

    def _seen(self, diary: Diary, began_s: float) -> set[str]:
        """Return the resources that were held before: without that, the wait for the first holder is no gap."""
        return {stay.resource for stay in diary.stays() if stay.from_s < began_s}

    def _settle(self, began_s: float, nodes: Sequence[str]) -> float | None:
        """Return how long it took until *nodes*, and no others, held each resource once, for good; None: never."""
        deadline_s = began_s + 60 + len(self._names) / 100
        quiet_since_s, written = began_s, -1
        while time.monotonic() < deadline_s:
            time.sleep(LOOK_S)
            # The diary is read only when nothing happens: reading it would take a core from the holders.
            before, written = written, self._witness.written_bytes
            if written != before:
                quiet_since_s = time.monotonic()
            if time.monotonic() - quiet_since_s <= QUIET_S:
                continue
            quiet_since_s = time.monotonic()
            diary = self._witness.diary()
            loads = diary.loads()
            if sum(loads.values()) == len(self._names) and set(loads) == set(nodes):
                opened = diary.opened(began_s)
                return max(stay.from_s for stay in opened) - began_s if opened else 0.0
        return None

    def _used_s(self) -> tuple[float, float]:
        holders = sum(holder.processor_s for holder in [*self._holders.values(), *self._ended])
        return holders, sum(server.processor_s for server in self._servers.values())

    def _others_s(self) -> float:
        return machine_s() - sum(self._used_s()) - time.process_time()

    # --- processes ---------------------------------------------------------------------------------------------------

    def _start(self, name: str) -> None:
        about = {
            "node": name,
            "url": self._witness.url,
            "resources": self._names,
            "addresses": self._addresses,
            "port": dict(zip(NODES, cycle(self._servers))).get(name),
            "directory": str(self._directory),
            "ttl_s": self._ttl_s,
        }
        told = self._directory / f"{name}.json"
        told.write_text(json.dumps(about))
        command = [sys.executable, "-m", "peers", self._kind, str(told)]
        self._holders[name] = Process(command, self._directory / f"{name}.log", Path(__file__).parents[1])

    def _end(self, name: str, number: signal.Signals) -> None:
        holder = self._holders.pop(name)
        self._ended.append(holder)
        holder.end(number)

    def _end_all(self) -> None:
        for process in [*self._holders.values(), *self._servers.values()]:
            process.end()

    def _start_servers(self, program: str, ports: Ports) -> None:
        for port, command in commands(self._kind, program, self._directory, ports).items():
            self._servers[port] = Process(command, self._directory / f"server-{port}.log")
        deadline_s = time.monotonic() + SERVER_TIMEOUT_S
        while not all(map(_listens, self._servers)):
            if time.monotonic() > deadline_s:
                raise SystemExit(f"{program} does not listen:\n{self.log_tails()}")
            time.sleep(0.05)
        time.sleep(ELECTION_S)


def _listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


@contextmanager
def burning(count: int) -> Iterator[None]:
    """Run *count* processes beside that only use up processor time."""
    burners = [Process([sys.executable, "-c", "while True: pass"], Path("/dev/null")) for _ in range(count)]
    try:
        yield
    finally:
        for burner in burners:
            burner.end()
