"""
Measures what a cluster with a budget gets through nginx's `limit_req`, which allows no bursts.

    python -m benchmarks.budgets                       the checkout
    python -m benchmarks.budgets 0.9.2 --rows polls    beside a release or commit

The nodes are real processes with default settings, and the budget is 80% of the limit. The first ten seconds don't
count. The exit status is 1 if the checkout serves under 95% of the demand, or 90% through a deploy or a kill, or if
3% of its requests are rejected without one. Use a quiet machine; docs/development/benchmarks.md has the details.
"""

import argparse
import asyncio
import shutil
import sys
import tempfile
from pathlib import Path
from statistics import median

from benchmarks.budgets.rows import ROWS
from benchmarks.budgets.trial import Result, Trial
from benchmarks.compare.versions import CHECKOUT, install
from pydrm.testing.ports import Ports
from tests.support.servers import PLACES

REJECTED_MAX = 0.03
_START_GAP_S = 3

Results = dict[tuple[str, str], list[Result]]


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.budgets", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("baselines", nargs="*", metavar="BASELINE", help="a release or a commit")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS), metavar="ROW", help=", ".join(ROWS))
    parser.add_argument("--seconds", type=positive, default=60, help="how long each run is measured; by default 60")
    parser.add_argument("--rounds", type=positive, default=3, help="by default 3")
    parser.add_argument("--jobs", type=positive, default=4, help="how many clusters run at once; by default 4")
    parser.add_argument("--logs", type=Path, metavar="DIRECTORY", help="keep the logs of nginx and the nodes here")
    options = parser.parse_args()
    if not shutil.which("nginx", path=PLACES):
        parser.error("nginx is not installed")
    with tempfile.TemporaryDirectory(prefix="pydrm-budgets-") as name, Ports() as ports:
        versions = [CHECKOUT, *options.baselines]
        try:
            packages = {version: install(version, Path(tempfile.mkdtemp(dir=name))) for version in versions}
        except LookupError as error:
            parser.error(str(error))
        results = asyncio.run(measure(options, packages, options.logs or Path(name), ports))
    return report(results, options.rows, versions)


def positive(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"expected a positive integer, not {text!r}")
    return int(text)


async def measure(options: argparse.Namespace, packages: dict[str, Path], logs: Path, ports: Ports) -> Results:
    results: Results = {(row, version): [] for row in options.rows for version in packages}
    total = options.rounds * len(results)
    pending = ((seed, row, version) for seed in range(options.rounds) for row, version in results)

    async def work(number: int) -> None:
        # Starting a cluster takes more CPU time than running it, and would disturb the others.
        await asyncio.sleep(number * _START_GAP_S)
        for seed, row, version in pending:
            directory = new_directory(logs, f"{row}-{Path(version).name}-{seed}-")
            result = await Trial(
                ROWS[row], packages[version], directory, ports, seconds=options.seconds, seed=seed
            ).run()
            results[row, version].append(result)
            done = sum(map(len, results.values()))
            print(f"[{done}/{total}] {row}, {version}: {result.served:.0%} ({result.rejected:.1%})", file=sys.stderr)

    print(f"{total} runs of about {options.seconds + 20} s, {options.jobs} at a time", file=sys.stderr)
    async with asyncio.TaskGroup() as tasks:
        for number in range(min(options.jobs, total)):
            tasks.create_task(work(number))
    return results


def new_directory(parent: Path, prefix: str) -> Path:
    parent.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix=prefix, dir=parent.resolve()))


def report(results: Results, rows: list[str], versions: list[str]) -> int:
    """Print the medians, and return the exit status."""
    medians = {
        key: Result(median(run.served for run in runs), median(run.rejected for run in runs))
        for key, runs in results.items()
    }
    missed = []
    print(f"{'served (rejected)':22}" + "".join(f"{version:>16}" for version in versions) + "  checkout's worst")
    for name in rows:
        cells = (f"{(one := medians[name, version]).served:.0%} ({one.rejected:.1%})" for version in versions)
        worst = min(run.served for run in results[name, CHECKOUT])
        print(f"{name:22}" + "".join(f"{cell:>16}" for cell in cells) + f"{worst:>18.0%}")
        row, result = ROWS[name], medians[name, CHECKOUT]
        if result.served < row.served_min or (result.rejected >= REJECTED_MAX and not row.event):
            missed.append(name)
    if missed:
        print(f"Below the aim: {', '.join(missed)}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
