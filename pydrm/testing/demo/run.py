"""
The implementation of `pydrm demo`: a 15-second failover demo on one machine.

Starts a fake third party and several nodes, each in its own process. One node is killed with SIGKILL and restarted, and
another is stopped gracefully. The results come from the third party's connection log, never from the nodes.
"""

import argparse
import contextlib
import json
import math
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import FrameType
from typing import Any, Self, TextIO

import attrs

from pydrm.cli.options import add_demo_options as add_arguments
from pydrm.cli.output.tables import print_table
from pydrm.testing.demo.view import Picture, PlainView, View, rich_view
from pydrm.testing.diary import Diary
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.witness import Witness
from pydrm.text.plural import counted

__all__ = ["add_arguments", "run"]

LEASE_TTL_S = 1.5  # half the default: these nodes share their processes with no app
SETTLE_TIMEOUT_S = 30.0
LINGER_S = 2.0  # after each step, so that viewers can follow and any overlap has time to appear


def run(arguments: argparse.Namespace) -> int:
    """
    Run the demo and return its exit code.

    The code is 0 if no resource was held twice and all are held at the end, 1 otherwise, and 128 + the signal number
    if the demo was interrupted.
    """
    try:
        with _Interruption() as interruption, contextlib.ExitStack() as closing:
            result = sys.stdout if arguments.json else None
            if result is not None:
                closing.enter_context(contextlib.redirect_stdout(sys.stderr))
            directory = Path(closing.enter_context(tempfile.TemporaryDirectory(prefix="pydrm-demo-")))
            witness = closing.enter_context(Witness(directory))
            resources = witness.resources(arguments.resources)
            names = "abcdefghi"[: arguments.nodes]
            settings = {"fast_takeover": True}
            cluster = closing.enter_context(
                ProcessCluster(
                    names, resources=resources, lease_ttl_s=LEASE_TTL_S, directory=directory, settings=settings
                )
            )
            view = closing.enter_context(_view(len(names), len(resources)))
            demo = _Demo(cluster, witness, view, [str(resource["id"]) for resource in resources], interruption, result)
            return demo.play()
    except _Interrupted as interrupted:
        print("interrupted; all demo processes were stopped", file=sys.stderr)
        return 128 + interrupted.number


@attrs.frozen
class _Step:
    """An action on the cluster, and the period until the next action."""

    title: str
    from_s: float
    until_s: float


class _Demo:
    def __init__(
        self,
        cluster: ProcessCluster,
        witness: Witness,
        view: View,
        resources: Sequence[str],
        interruption: _Interruption,
        result: TextIO | None = None,
    ) -> None:
        """If *result* is given, the result is also written to it as JSON."""
        self._cluster = cluster
        self._witness = witness
        self._view = view
        self._resources = resources
        self._interruption = interruption
        self._result = result
        self._began_s = time.monotonic()
        self._steps: list[_Step] = []
        self._states = dict.fromkeys(cluster.names, "not started")

    def play(self) -> int:
        names = self._cluster.names
        self._do(f"start {_listed(names)}", lambda: self._start(*names))
        killed = self._leader()
        self._print_step(self._takeover_from(killed))
        self._do(f"kill -9 {killed}, the leader", lambda: self._kill(killed))
        self._do(f"start {killed} again", lambda: self._start(killed))
        stopped = next(name for name in names if name != killed)
        self._do(f"stop {stopped} gracefully", lambda: self._stop(stopped))
        self._view.close()
        return self._report()

    # Each of these methods acts on the cluster and returns the time just before the action.

    def _start(self, *names: str) -> float:
        started_s = self._cluster.start(*names)
        self._states |= dict.fromkeys(names, "running")
        return started_s

    def _kill(self, name: str) -> float:
        self._states[name] = "killed"
        return self._cluster[name].kill()

    def _stop(self, name: str) -> float:
        self._states[name] = "stopped"
        return self._cluster[name].terminate()

    def _do(self, title: str, action: Callable[[], float]) -> None:
        self._print_step(title)
        from_s = action()
        nodes = [name for name, state in self._states.items() if state == "running"]

        def settled(diary: Diary) -> bool:
            self._refresh(diary)
            return diary.settled(self._resources, nodes, from_s) < time.monotonic()

        if self._witness.wait_until(settled, timeout_s=SETTLE_TIMEOUT_S):
            loads = self._witness.diary().loads(nodes)
            shares = ", ".join(f"{name} {load}" for name, load in sorted(loads.items()))
            self._print_step(f"  each resource has exactly one holder, and the load is balanced: {shares}")
        else:
            self._print_step(f"  not settled after {SETTLE_TIMEOUT_S:.0f} s\n{self._cluster.log_tails(8)}")
        self._witness.wait_until(self._refresh, timeout_s=LINGER_S)
        self._steps.append(_Step(title, from_s, time.monotonic()))

    def _leader(self) -> str:
        try:
            return self._cluster.leader()
        except RuntimeError:
            return self._cluster.names[-1]

    def _takeover_from(self, name: str) -> str:
        status = self._cluster[name].status()
        states = {row["node"]: row.get("fast_takeover") for row in (status["nodes"] if status else ())}
        if states.get(name) == "active":
            return "fast_takeover is active: the kernel reports when a process exits"
        return f"fast_takeover is not active ({states.get(name) or 'unknown'}): a crash costs the {LEASE_TTL_S} s lease"

    # Output.

    def _print_step(self, text: str) -> None:
        self._view.say(time.monotonic() - self._began_s, text)

    def _refresh(self, diary: Diary) -> bool:
        """Update the view. Return False so that the caller keeps waiting."""
        self._interruption.check()
        held = diary.held()
        loads = diary.loads(self._cluster.names)
        self._view.show(
            Picture(
                elapsed_s=time.monotonic() - self._began_s,
                holders=[(name, [(stay.node, stay.token) for stay in held.get(name, ())]) for name in self._resources],
                nodes=[(name, self._states[name], loads[name]) for name in self._cluster.names],
            )
        )
        return False

    def _report(self) -> int:
        diary = self._witness.diary()
        print("\nResults from the third party's connection log\n")
        head = ("step", "opened", "median downtime", "longest downtime", "held twice")
        print_table(head, [_row(diary, step, self._resources) for step in self._steps])
        print()
        overlaps = diary.overlaps()
        unheld = [name for name in self._resources if name not in diary.held()]
        if self._result is not None:
            steps = [_figures(diary, step, self._resources) for step in self._steps]
            found = {"steps": steps, "held_twice": [str(overlap) for overlap in overlaps], "unheld": unheld}
            print(json.dumps(found, indent=2, ensure_ascii=False), file=self._result)
        for overlap in overlaps[:10]:
            print(f"HELD TWICE: {overlap}")
        if unheld:
            print(f"NOT HELD AT THE END: {', '.join(unheld[:10])}{' ...' if len(unheld) > 10 else ''}")
        if overlaps or unheld:
            return 1
        print("No resource was ever held twice, and all are held at the end.")
        return 0


def _figures(diary: Diary, step: _Step, resources: Sequence[str]) -> dict[str, object]:
    """Return the results of *step* for the JSON output. A gap that has not ended is null."""
    gaps = [gap.seconds for gap in diary.gaps(resources, step.from_s, step.until_s)]
    longest = max(gaps, default=0.0)
    return {
        "step": step.title,
        "opened": len(diary.opened(step.from_s, step.until_s)),
        "unheld_median_s": round(statistics.median(gaps), 3) if gaps and longest != float("inf") else None,
        "unheld_longest_s": round(longest, 3) if longest != float("inf") else None,
        "held_twice": len({overlap.first.resource for overlap in diary.overlaps(step.from_s, step.until_s)}),
    }


def _row(diary: Diary, step: _Step, resources: Sequence[str]) -> tuple[str, ...]:
    # A resource that has never been connected is not down.
    connected = {stay.resource for stay in diary.opened(-math.inf, step.from_s)}.intersection(resources)
    gaps = [gap.seconds for gap in diary.gaps(connected, step.from_s, step.until_s)]
    overlaps = diary.overlaps(step.from_s, step.until_s)
    return (
        step.title,
        str(len(diary.opened(step.from_s, step.until_s))),
        _duration(statistics.median(gaps)) if gaps else "-",
        _duration(max(gaps)) if gaps else "-",
        counted(len({overlap.first.resource for overlap in overlaps}), "resource").upper() if overlaps else "never",
    )


def _duration(seconds: float) -> str:
    if seconds == float("inf"):
        return "NOT HELD AGAIN"
    return f"{seconds:.2f} s" if seconds >= 1 else f"{seconds * 1000:.0f} ms"


def _listed(names: Sequence[str]) -> str:
    return f"{', '.join(names[:-1])} and {names[-1]}"


@contextlib.contextmanager
def _view(nodes: int, resources: int) -> Iterator[View]:
    title = (
        f"{nodes} nodes share {counted(resources, 'websocket connection')} to a third party, "
        "which logs every connection"
    )
    view = (rich_view(title) if sys.stdout.isatty() else None) or PlainView(title)
    try:
        yield view
    finally:
        view.close()


class _Interrupted(Exception):
    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


class _Interruption:
    """
    A context manager that defers SIGINT and SIGTERM until `check` is called.

    A KeyboardInterrupt could otherwise arrive during cleanup, or between starting a process and recording it.
    """

    def __init__(self) -> None:
        self._number = 0
        self._former: dict[signal.Signals, Any] = {}

    def check(self) -> None:
        if self._number:
            raise _Interrupted(self._number)

    def __enter__(self) -> Self:
        for number in (signal.SIGINT, signal.SIGTERM):
            self._former[number] = signal.signal(number, self._record)
        return self

    def __exit__(self, *error: object) -> None:
        for number, handler in self._former.items():
            signal.signal(number, handler)

    def _record(self, number: int, frame: FrameType | None) -> None:
        self._number = number
