"""
The harness of the acceptance tests: real `pydrm run` processes, observed by a third party.

Tests act only through signals and the command line, and trust only the third party's connection log. They run in
parallel on slow machines, so none asserts absolute durations. They compare the order of events, or times measured
within one test. `benchmarks/failover.py` prints the durations beside their targets.
"""

import contextlib
import json
import math
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import attrs

from pydrm.client.client import Client
from pydrm.core.decide.placement.isolation import _RIGHT_AFTER_MS
from pydrm.testing.diary import Diary, Stay
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.processes.node import PROGRAM, Answer
from pydrm.testing.witness import Witness
from tests.scenarios.acceptance.forks import CODE_AFTER_IMPORTS
from tests.support.waiting import PATIENCE_S

__all__ = [
    "LEASE_TTL_S",
    "LONG_TTL_S",
    "MANY",
    "PATIENCE_S",
    "Scenario",
    "make_scenario",
    "spaced",
    "with_app",
]

LEASE_TTL_S = 2.0
# How many resources there are where the number is not the point; `test_start.py` always has 1,000.
MANY = 1000 if os.environ.get("PYDRM_ACCEPTANCE") == "long" else 300

LONG_TTL_S = 40.0  # for tests in which no node may wait for the end of a lease: if one does, the test takes that long

ROOT = Path(__file__).parents[3]


@attrs.frozen
class Scenario:
    cluster: ProcessCluster
    witness: Witness
    ids: Sequence[str]

    @property
    def diary(self) -> Diary:
        return self.witness.diary()

    def settle(self, nodes: Sequence[str], since_s: float, ids: Sequence[str] | None = None) -> float:
        """Wait until *nodes* share the resources evenly, each held once. Return when that state began."""
        wanted = self.ids if ids is None else ids
        settled_s = self.witness.wait_settled(wanted, nodes, since_s, timeout_s=PATIENCE_S)
        if settled_s == math.inf:
            held = self.diary.held()
            unheld = [name for name in wanted if name not in held]
            twice = [name for name, stays in held.items() if len(stays) > 1]
            raise AssertionError(
                f"not settled after {PATIENCE_S:.0f} s: {len(unheld)} unheld {unheld[:5]}, "
                f"{len(twice)} held twice {twice[:5]}, loads {self.diary.loads(nodes)}"
            )
        return settled_s

    def start_all(self) -> float:
        """Start all nodes at once and wait until they have settled. Return the elapsed seconds."""
        started_s = self.cluster.start()
        settled_s = self.settle(self.cluster.names, started_s)
        self.cluster.wait_ready()
        return settled_s - started_s

    def agreed(self) -> list[str]:
        """
        Wait until every node shows the same state, and return its resource ids.

        Call this only after changes have stopped, so that lagging nodes can catch up. Removed resources stay listed
        until they are closed, and are not counted.
        """
        deadline_s = time.monotonic() + PATIENCE_S
        while True:
            seen = [self.cluster[name].status() for name in self.cluster.names]
            # A node has joined when it has applied all that was in the log before; until then several can agree on
            # what was long ago.
            digests = {status["digest"] for status in seen if status and status["lease"]["valid"]}
            if len(digests) == 1 and all(status and status["lease"]["valid"] for status in seen):
                return [row["id"] for row in self.resources_at(self.cluster.names[0]) if row["state"] != "removing"]
            assert time.monotonic() < deadline_s, f"they do not agree: {seen}\n{self.cluster.log_tails()}"
            time.sleep(0.05)

    def resources_at(self, name: str) -> list[dict[str, Any]]:
        """Return the resources that the admin API of *name* lists."""
        return Client(self.cluster[name].admin, timeout=PATIENCE_S).resources()

    def others(self, *names: str) -> list[str]:
        return [name for name in self.cluster.names if name not in names]

    def held_by(self, name: str, at_s: float | None = None) -> list[Stay]:
        return [stay for stays in self.diary.held(at_s).values() for stay in stays if stay.node == name]

    def wait_held(self, resources: Sequence[str]) -> None:
        """Wait until each of *resources* is held."""
        wanted = set(resources)
        assert self.witness.wait_until(lambda diary: wanted <= diary.held().keys(), timeout_s=PATIENCE_S)

    def add(self, ids: Sequence[str], *, at: str, timeout_s: float = 10) -> Answer:
        """Have the command line add websocket resources named *ids* through node *at*."""
        lines = (json.dumps({"id": name, "kind": "websocket", "url": self.witness.url}) for name in ids)
        return self.cluster[at].cli("add", "-", "--timeout", str(timeout_s), stdin="\n".join(lines))

    def verify(self) -> None:
        """Check the guarantees that hold for every scenario."""
        diary = self.diary
        assert [str(overlap) for overlap in diary.overlaps()] == []
        assert diary.tokens_out_of_order() == []


def with_app(app: str) -> Sequence[str]:
    """Return the program to run in place of `pydrm`, so that `pydrm run` has the app *app*, a module of the tests."""
    # What is given to the program comes before what it is told to run.
    lines = (
        "import sys",
        f"sys.path.insert(0, {str(ROOT)!r})",
        "from pydrm.cli.main import main",
        f"sys.argv += ['--app', {app!r}]",
        "sys.exit(main())",
    )
    return (*CODE_AFTER_IMPORTS, "; ".join(lines))


@contextlib.contextmanager
def make_scenario(
    directory: Path,
    names: Sequence[str] = "abc",
    *,
    resources: int = MANY,
    listed: bool = True,
    lease_ttl_s: float = LEASE_TTL_S,
    with_links: bool = False,
    data_dirs: Mapping[str, Path] | None = None,
    program: Sequence[str] = PROGRAM,
    even_after_s: float | None = 0.0,
    settings: Mapping[str, object] | None = None,
) -> Iterator[Scenario]:
    """
    Yield a scenario in which only the third party is running.

    Args:
        listed: Whether each node's configuration file lists the resources; otherwise the test must add them.
        with_links, data_dirs, program, even_after_s, settings: See `ProcessCluster`.
    """
    directory.mkdir(exist_ok=True)
    with Witness(directory) as witness:
        definitions = witness.resources(resources)
        cluster = ProcessCluster(
            tuple(names),
            resources=definitions if listed else (),
            lease_ttl_s=lease_ttl_s,
            directory=directory,
            data_dirs=data_dirs,
            program=program,
            with_links=with_links,
            even_after_s=even_after_s,
            settings=settings,
        )
        with cluster:
            try:
                yield Scenario(cluster, witness, [str(definition["id"]) for definition in definitions])
            except BaseException as error:
                error.add_note(f"at {time.monotonic():.2f}\n{cluster.log_tails()}")
                raise


def spaced(rounds: range) -> Iterator[int]:
    """
    Yield the rounds of a test that crashes holders, and let the holders survive for a while after every second one.

    Otherwise, crash isolation blames a resource that was on each of these nodes, and withholds it for minutes.
    """
    for number in rounds:
        if number and number % 2 == 0:
            time.sleep(_RIGHT_AFTER_MS / 1000 + LEASE_TTL_S)
        yield number
