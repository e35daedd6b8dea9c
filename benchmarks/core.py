"""
Measures the state machine alone, at a given size: no disk, no network, one process.

    python -m benchmarks.core [--size 1000000]    (with pydrm installed)

Requests are decoded from Raft log entries, as in a node, but only `apply` is timed. The figures are CPU times of this
process, so other processes on the machine don't affect them.
"""

import argparse
import gc
import math
import os
import platform
import statistics
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from pydrm.core.codec import decode_entry, encode_entry, encode_request
from pydrm.core.commands.handles import HandleRef, Release, Save, SaveCheckpoints
from pydrm.core.commands.nodes import Expire, Join, Renew
from pydrm.core.commands.request import Command, Request
from pydrm.core.commands.resources import AddResources, Place
from pydrm.core.commands.settings import Form, RaiseProtocol
from pydrm.core.decide.placement.placement import unfinished
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.machine import apply
from pydrm.core.sections import Section
from pydrm.core.snapshot import Head, Restoring, take
from pydrm.core.state.records.assignments import Assignment, Phase
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.state import State

NAMES = ("node-1", "node-2", "node-3")
BATCH = 500
LEASE_TTL_MS = 2000


class Bench:
    """The state of a cluster with three nodes, and the steps that are measured on it."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.state = State()
        self._nonce = 0
        self._added = 0

    def build(self) -> None:
        before = rss_bytes()
        self.apply(Form("bench", tuple(Voter(name, f"replica-{name}") for name in NAMES), LEASE_TTL_MS))
        for name in NAMES:
            self._join(name)
        self.apply(RaiseProtocol(PROTOCOL))
        batches = (range(start, min(start + BATCH, self.size)) for start in range(0, self.size, BATCH))
        times = [self.apply(AddResources(tuple(map(definition, batch)))) for batch in batches]
        show_rate("adds, 500 per command", self.size, times)
        show_pauses("  per command", times)
        gc.collect()
        show("memory of the state, by RSS", (rss_bytes() - before) / self.size, "bytes/resource")

    def collect(self) -> None:
        show_pauses("a full garbage collection", [timed(gc.collect) for _ in range(9)])

    def renew(self) -> None:
        node = self.state.nodes["node-1"]
        renewals = range(node.count + 1, node.count + 50_001)
        times = [self.apply(Renew(node.name, node.incarnation, count, LEASE_TTL_MS)) for count in renewals]
        show_rate("renewals", len(times), times)

    def save(self) -> None:
        node = self.state.nodes["node-1"]
        held = [each for each in self.state.assignments.values() if each.holder and each.holder.node == node.name]
        saves = [Save(each.resource, each.slot, each.holder.token, b"a cursor") for each in held if each.holder]
        batches = (tuple(saves[start : start + BATCH]) for start in range(0, len(saves), BATCH))
        times = [self.apply(SaveCheckpoints(node.name, node.incarnation, batch)) for batch in batches]
        show_rate("checkpoints, 500 per command", len(saves), times)

    def add_singly(self) -> None:
        times = [self.apply(AddResources((definition(number),))) for number in self._new(3000)]
        show_pauses("one resource added", times)

    def snapshot(self) -> None:
        """Measure a snapshot, without disk or network I/O."""
        show_pauses("a snapshot taken", [timed(lambda: take(self.state)) for _ in range(9)])
        snapshot = take(self.state)
        added = [self.apply(AddResources(tuple(map(definition, self._new(BATCH))))) for _ in range(9)]
        show_pauses("  the next commands, 500 adds each", added)
        start = time.process_time()
        encode = msgspec.msgpack.Encoder().encode
        chunks = [(section, encode(chunk)) for section in Section for chunk in snapshot.chunks(section)]
        show("  encoded in chunks of 1000", sum(len(chunk) for _, chunk in chunks) / 1e6, "MB")
        show_seconds("    encoding time", time.process_time() - start)
        self._restore(snapshot.head, chunks)

    def _restore(self, head: Head, chunks: list[tuple[Section, bytes]]) -> None:
        decoders = {section: msgspec.msgpack.Decoder(tuple[section.record_type, ...]) for section in Section}
        before = rss_bytes()
        restoring = Restoring(head)
        reading, adding = [], []
        for section, chunk in chunks:
            start = time.process_time()
            items = decoders[section].decode(chunk)
            reading.append(time.process_time() - start)
            adding.append(timed(lambda section=section, items=items: restoring.add(section, items)))
        finishing = list(steps(restoring.finish()))
        show_seconds("a state restored from the chunks", sum(adding) + sum(finishing))
        show_seconds("  additional decoding time", sum(reading))
        show("  restored state, by RSS", (rss_bytes() - before) / len(restoring.state.records), "bytes/resource")
        show_pauses("  one chunk added", adding)
        show_pauses("  one step of finishing", finishing)
        show_pauses("  one step of freeing the old state", list(steps(restoring.state.empty())))

    def expire(self) -> None:
        """Expire the lease of one of three nodes, so that a third of the resources fail over."""
        node = self.state.nodes["node-3"]
        lost = len(self.state.held_by(node.name, node.incarnation))
        times = [self.apply(Expire(node.name, node.incarnation, node.count)), *self._finish_placement()]
        show_rate("taken over from a dead node", lost, times)
        show_pauses("  per command", times)

    def release(self) -> None:
        """Rejoin the dead node and rebalance."""
        self._join("node-3")
        self._finish_placement()
        moving = sum(assignment.phase is Phase.RELEASING for assignment in self.state.assignments.values())
        times = [self.apply(command) for command in self._releases()]
        show_rate("handed over to a node that joined", moving, times)
        show_pauses("  per command", times)

    def apply(self, command: Command) -> float:
        """Apply *command*, which is decoded first; return the seconds that applying took."""
        [request] = decode_entry(encode_entry([encode_request(Request(command))]))
        return timed(lambda: apply(self.state, request))

    def _new(self, count: int) -> range:
        self._added += count
        return range(self.size + self._added - count, self.size + self._added)

    def _join(self, name: str) -> None:
        old = self.state.nodes.get(name)
        self._nonce += 1
        self.apply(Join(name, str(self._nonce), old.incarnation if old else 0, LEASE_TTL_MS, protocol=PROTOCOL))

    def _finish_placement(self) -> list[float]:
        times = []
        while unfinished(self.state):
            times.append(self.apply(Place()))
        return times

    def _releases(self) -> Iterator[Release]:
        leaving: dict[tuple[str, int], list[Assignment]] = {}
        for assignment in self.state.assignments.values():
            if assignment.phase is Phase.RELEASING and assignment.holder is not None:
                leaving.setdefault((assignment.holder.node, assignment.holder.incarnation), []).append(assignment)
        gc.freeze()  # These lists belong to the benchmark; a node has none.
        for (node, incarnation), assignments in leaving.items():
            for start in range(0, len(assignments), BATCH):
                batch = assignments[start : start + BATCH]
                handles = [HandleRef(each.resource, each.slot, each.holder.token) for each in batch if each.holder]
                yield Release(node, incarnation, tuple(handles))


def definition(number: int) -> Definition:
    fields = msgspec.msgpack.encode({"url": f"wss://feed.example/markets/{number:07}"})
    return Definition(f"resource-{number:07}", "websocket", fields)


def timed(work: Callable[[], object]) -> float:
    start = time.process_time()
    work()
    return time.process_time() - start


def steps(iterator: Iterator[None]) -> Iterator[float]:
    """Return the seconds that each step of *iterator* took."""
    while True:
        start = time.process_time()
        done = next(iterator, iterator) is iterator
        yield time.process_time() - start
        if done:
            return


def rss_bytes() -> int:
    """Return the resident memory of this process; Linux only."""
    with open("/proc/self/statm") as statm:
        return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def show_rate(label: str, count: int, seconds: Iterable[float]) -> None:
    show(label, count / sum(seconds), "/s")


def show_seconds(label: str, seconds: float) -> None:
    print(f"{label:<44}{seconds:>14.2f} s", flush=True)


def show_pauses(label: str, seconds: Sequence[float]) -> None:
    sorted_ms = [value * 1000 for value in sorted(seconds)]
    p99_ms = sorted_ms[math.ceil(len(sorted_ms) * 0.99) - 1]
    median = f"{statistics.median(sorted_ms):.3f}"
    print(f"{label:<44}{median:>14} ms    p99 {p99_ms:.3f} ms, longest {sorted_ms[-1]:.3f} ms", flush=True)


def show(label: str, value: float, unit: str) -> None:
    print(f"{label:<44}{value:>14,.0f} {unit}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure the state machine without disk or network I/O.")
    parser.add_argument("--size", type=int, default=1_000_000, metavar="N")
    options = parser.parse_args()
    print(f"{options.size:,} resources, {len(NAMES)} nodes, one process")
    print(f"{os.cpu_count()} cores, {platform.machine()}, {platform.system()}, Python {platform.python_version()}\n")
    bench = Bench(options.size)
    for measure in (
        bench.build,
        bench.collect,
        bench.renew,
        bench.save,
        bench.add_singly,
        bench.snapshot,
        bench.expire,
        bench.release,
    ):
        measure()
    return 0


if __name__ == "__main__":
    sys.exit(main())
