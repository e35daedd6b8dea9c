"""
Runs many seeds of lasting faults, and prints a row for each.

Fails for a violation that no documented limit explains, or if too little is open on average. Single runs vary too much
to compare releases, so --against compares the averages of each fault.
"""

import argparse
import logging
import multiprocessing
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import mean

import attrs

from tests.scenarios.compatibility.stored_cluster import ROLLING
from tests.scenarios.simulation.lasting.cases import PROFILES, Case, case_of
from tests.scenarios.simulation.lasting.run import Result, run, unexplained
from tests.scenarios.simulation.releases import Release

_OPEN_MIN = {"slow": 96, "broken": 96, "operated": 94}  # percent, beside a faulty minority
_NOISE = 2  # percentage points

_release: list[Release] = []  # inherited by the worker processes


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--profile", choices=PROFILES, default="slow")
    parser.add_argument("--seeds", default="2000-2199", help="a seed or a range")
    parser.add_argument("--against", choices=ROLLING, metavar="COMMIT", help="also run each seed on this release")
    arguments = parser.parse_args()
    first, _, last = arguments.seeds.partition("-")
    cases = [case_of(arguments.profile, seed) for seed in range(int(first), int(last or first) + 1)]
    logging.disable(logging.CRITICAL)
    results = {}
    with tempfile.TemporaryDirectory() as directory:
        if arguments.against:
            _release.append(Release(arguments.against, Path(directory)))
        with multiprocessing.get_context("fork").Pool() as pool:
            for case, both in zip(cases, pool.imap(_run_both, cases), strict=True):
                results[case] = both
                print(*map(_row, (case, *both)), sep=" | ", flush=True)
    problems = list(problems_of(results, _OPEN_MIN[arguments.profile]))
    print(*problems or [f"{len(results)} runs are within the limits"], sep="\n")
    return bool(problems)


def problems_of(results: dict[Case, list[Result]], open_min: float) -> Iterator[str]:
    """Each case has this version's result, and optionally that of a release."""
    losses = defaultdict(list)
    for case, (result, *before) in results.items():
        yield from (f"seed {case.seed}: {violation}" for violation in unexplained(case, result))
        losses[case.who, case.fault] += [one.open - result.open for one in before]
    shares = [both[0].open for case, both in results.items() if case.who != "all"]
    if shares and mean(shares) < open_min:
        yield f"resources were open {mean(shares):.1f} % of the time, less than {open_min} %"
    for (who, fault), points in losses.items():
        if points and mean(points) > _NOISE:
            yield f"{who}, {fault}: {mean(points):.1f} points less is open than on the release"


def _run_both(case: Case) -> list[Result]:
    return [run(case), *(run(case, [release.version]) for release in _release)]


def _row(record: Case | Result) -> str:
    fields = [(name, value) for name, value in attrs.asdict(record).items() if value is not False]
    return " ".join(name if value is True else f"{name}={value}" for name, value in fields if value not in ("", []))


if __name__ == "__main__":
    sys.exit(main())
