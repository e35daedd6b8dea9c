"""
Checks that a refactoring has changed nothing: both versions must do exactly the same in seeded runs.

    python -m tests.support.same_behaviour HEAD                 the checkout against its last commit
    python -m tests.support.same_behaviour main~3 main~2 main   each later version against the first
    python -m tests.support.same_behaviour HEAD --runs simulation:outbound:7 provider:over-quota provider:17

A simulation is compared by the fingerprint of its trace. A case of `benchmarks.providers` is compared by the time,
resource, node and response of every request, and by every log message. That benchmark itself only reports cliffs and
bans, so it accepts most changes.

The simulator is part of the package, so any change to it or to the engine changes the fingerprints. Compare a
refactoring with its own parent. Each reading of a simulated clock advances it, so keep those readings too.

The exit status is 1 if a run differs or fails.
"""

# ruff: noqa: T201 (a command-line program)

import argparse
import gc
import json
import logging
import os
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Sequence
from itertools import zip_longest
from pathlib import Path
from typing import NoReturn

import pydrm
from benchmarks.compare.versions import CHECKOUT, install
from benchmarks.providers import shortcuts, trial
from benchmarks.providers.case import Status
from benchmarks.providers.clients import Cluster
from benchmarks.providers.generated import generate
from benchmarks.providers.named import NAMED
from benchmarks.providers.provider import Provider
from pydrm.testing.simulation.faults import live
from tests.scenarios.compatibility.history import ROOT
from tests.support.virtual_time import VirtualTime

_PROFILES = ("everything", "third_party", "refusals", "operators", "closing", "webhooks", "messages", "sources")
_NAMED_CASES = ("over-quota", "polls-spent", "websockets-spent", "websockets-slow-bucket", "budget-polls")
RUNS = (
    *(f"simulation:{profile}:0" for profile in _PROFILES),
    *(f"simulation:outbound:{seed}" for seed in range(3)),
    *(f"provider:{name}" for name in _NAMED_CASES),
    *(f"provider:{seed}" for seed in range(30)),
)

# The lines that each run has recorded, or None if it has failed.
Recordings = dict[str, list[str] | None]


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.support.same_behaviour",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("base", help="a commit or a release")
    parser.add_argument("versions", nargs="*", default=[CHECKOUT], metavar="version", help="by default the checkout")
    parser.add_argument("--runs", nargs="+", default=RUNS, metavar="RUN", help="simulation:PROFILE:SEED, provider:CASE")
    options = parser.parse_args(arguments)
    status = 0
    try:
        expected = record(options.base, options.runs)
        for version in options.versions:
            found = differences(expected, record(version, options.runs))
            summary = f"{version}: {len(found)} of {len(expected)} runs differ from {options.base}"
            print(*found, summary, sep="\n", flush=True)
            if found:
                status = 1
    except LookupError as error:
        parser.error(str(error))
    return status


def differences(expected: Recordings, actual: Recordings) -> list[str]:
    """Describe the first difference of each run. A run that fails in both versions proves nothing, so it counts too."""
    found = []
    for run, old_lines in expected.items():
        new_lines = actual[run]
        if old_lines is None or new_lines is None:
            found.append(f"{run} has failed")
        elif old_lines != new_lines:
            pairs = zip_longest(old_lines, new_lines, fillvalue="(nothing)")
            old, new = next((old, new) for old, new in pairs if old != new)
            found.append(f"{run} differs:\n  - {old}\n  + {new}")
    return found


def record(version: str, runs: Sequence[str]) -> Recordings:
    """Perform *runs* in a process that imports *version* of pydrm. Raises `LookupError` for an unknown version."""
    with tempfile.TemporaryDirectory(prefix="pydrm-same-") as directory:
        install(version, Path(directory))
        subprocess.run(
            [sys.executable, "-P", "-c", "from tests.support.same_behaviour import work; work()", directory, *runs],
            env={**os.environ, "PYTHONPATH": f"{directory}:{ROOT}", "PYTHONHASHSEED": "0", "TMPDIR": directory},
            check=True,
        )
        paths = {run: Path(directory, f"{number}.json") for number, run in enumerate(runs)}
        return {run: json.loads(path.read_text()) if path.exists() else None for run, path in paths.items()}


# --- in the process of one version -----------------------------------------------------------------------------------


def work() -> None:
    """Write the recording of each run into a file. Each gets a fork, because a provider case patches pydrm."""
    directory, *runs = sys.argv[1:]
    assert Path(pydrm.__file__).is_relative_to(directory), f"pydrm was imported from {pydrm.__file__}"
    for number, run in enumerate(runs):
        if not (child := os.fork()):
            _record_and_exit(run, Path(directory, f"{number}.json"))
        os.waitpid(child, 0)


def _record_and_exit(run: str, path: Path) -> NoReturn:
    try:
        match run.split(":"):
            case ["simulation", profile, seed]:
                logging.disable()
                lines = [live(int(seed), profile=profile).fingerprint]
            case ["provider", name]:
                lines = _record_provider_case(name)
            case _:
                raise ValueError(f"expected simulation:PROFILE:SEED or provider:CASE, not {run!r}")
        path.write_text(json.dumps(lines))
    except BaseException:  # noqa: BLE001 (the missing file marks the run as failed)
        traceback.print_exc()
    finally:
        os._exit(0)


def _record_provider_case(name: str) -> list[str]:
    case = generate(int(name)) if name.isdecimal() else NAMED[name]
    directory, clock = tempfile.mkdtemp(), VirtualTime().__enter__()
    lines = []

    def note(text: str) -> None:
        lines.append(f"{clock.now()!r} {text}".replace(directory, ""))

    class RecordingProvider(Provider):
        async def request(self, name: str, node: str, event: str | None = None) -> tuple[Status, int]:
            note(f"request of {name} from {node}, event {event}")
            response = await super().request(name, node, event)
            note(f"response to {name} on {node}: {response}")
            return response

    class RecordingHandler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            note(f"{record.levelname} {record.getMessage()}")

    logger = logging.getLogger("pydrm")
    logger.handlers, logger.propagate = [RecordingHandler()], False
    logger.setLevel(logging.INFO)
    # When a collection runs depends on the number of allocations, which a refactoring may change.
    gc.disable()
    provider = RecordingProvider(case)
    shortcuts.install(case, provider, clock)
    result = clock.loop.run_until_complete(trial.play(case, provider, Cluster(case, clock, directory)))
    note(repr(result))
    return lines


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
