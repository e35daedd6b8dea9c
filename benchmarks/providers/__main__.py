"""
Searches for providers at which pydrm's retry rules do worse than those of a baseline.

    python -m benchmarks.providers 0.9.0 --seeds 5000-5499   the checkout against a release or commit
    python -m benchmarks.providers naive                     against a client whose resources retry alone
    python -m benchmarks.providers 0.9.0 naive --trace 17    what the provider saw in one case

Each seed generates a provider and a workload. The named cases always run too. A cliff is a case that loses over twice
the baseline's time, and over 20 s more. Against a version of pydrm, a cliff or a new ban is a regression if it recurs
with three of five jitter seeds. Against the naive client, it is only listed.

The exit status is 1 after a regression, a double hold or a failure of the subject, and 2 if a baseline cannot run.
docs/development/benchmarks.md has the details.
"""

import argparse
import contextlib
import re
import signal
import sys
import textwrap
from dataclasses import replace

from benchmarks.compare.versions import CHECKOUT
from benchmarks.providers import report
from benchmarks.providers.case import Case
from benchmarks.providers.generated import generate
from benchmarks.providers.named import NAMED
from benchmarks.providers.verdict import compare, regressions
from benchmarks.providers.worker import NAIVE, TrialFailed, Worker, running


def main(arguments: list[str]) -> int:
    parser = make_parser()
    options = parser.parse_args(arguments)
    with contextlib.ExitStack() as stack:
        try:
            workers = [stack.enter_context(running(version)) for version in (options.subject, *options.baselines)]
        except LookupError as error:
            parser.error(str(error))
        subject, *baselines = workers
        try:
            if options.trace:
                case = replace(options.trace, jitter=options.jitter)
                print(report.trace(case, {worker.version: worker.run(case) for worker in workers}))
                return 0
            cases = NAMED | {str(seed): generate(seed) for seed in options.seeds}
            cases = {name: replace(case, jitter=options.jitter) for name, case in cases.items()}
            return search(cases, subject, baselines)
        except TrialFailed as error:
            print(error)
            return 1 if error.worker is subject else 2


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.providers",
        description=__doc__,
        epilog=textwrap.fill(f"named cases: {', '.join(NAMED)}", 120, break_on_hyphens=False),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("baselines", nargs="+", metavar="BASELINE", help=f"a release, a commit, or {NAIVE}")
    parser.add_argument("--subject", default=CHECKOUT, help="the release or commit to judge; by default the checkout")
    parser.add_argument("--seeds", type=parse_seeds, default="0-239", metavar="FIRST-LAST", help="by default 0-239")
    parser.add_argument("--trace", type=parse_case, metavar="CASE", help="show only this seed or named case")
    parser.add_argument("--jitter", type=int, default=0, help="the first jitter seed")
    return parser


def parse_seeds(text: str) -> range:
    found = re.fullmatch(r"(\d+)(?:-(\d+))?", text)
    if found and (seeds := range(int(found[1]), int(found[2] or found[1]) + 1)):
        return seeds
    raise argparse.ArgumentTypeError(f"expected a seed or a range such as 0-239, not {text!r}")


def parse_case(text: str) -> Case:
    if text.isdecimal():
        return generate(int(text))
    if text in NAMED:
        return NAMED[text]
    raise argparse.ArgumentTypeError(f"expected a seed or a named case that --help lists, not {text!r}")


def search(cases: dict[str, Case], subject: Worker, baselines: list[Worker]) -> int:
    """Print each finding at once, and a summary at the end. Return the exit status."""
    for worker in (subject, *baselines):
        worker.check()
    failed = []
    for number, (name, case) in enumerate(cases.items(), 1):
        print(f"[{number}/{len(cases)}] {name}", file=sys.stderr, flush=True)
        if not passes(name, case, subject, baselines):
            failed.append(name)
    generated = [case for name, case in cases.items() if name not in NAMED]
    for baseline in baselines:
        if baseline.version == NAIVE:
            print(f"\n{report.summary({case: (subject.run(case), baseline.run(case)) for case in generated})}")
    if failed:
        print(f"\nRegressions in {len(failed)} of {len(cases)} cases: {', '.join(failed)}. Use --trace to see one.")
    elif versions := [baseline.version for baseline in baselines if baseline.version != NAIVE]:
        print(f"\nNo new cliff or ban against {' or '.join(versions)} in {len(cases)} cases.")
    return 1 if failed else 0


def passes(name: str, case: Case, subject: Worker, baselines: list[Worker]) -> bool:
    """Print the findings of one case, and return whether it is free of regressions."""
    if subject.run(case).held_twice:
        print(f"{name}: double hold\n    {case}", flush=True)
        return False
    is_worse = False
    for baseline in baselines:
        if baseline.version == NAIVE:
            # The summary needs every result, and would otherwise run them without showing progress.
            baseline.run(case)
            findings = compare(case, subject.run, baseline.run)
        else:
            findings = regressions(case, subject.run, baseline.run, is_thorough=name in NAMED)
            is_worse |= bool(findings)
        for finding in findings:
            print(f"{name}: {report.describe(finding, baseline.version)}", flush=True)
    return not is_worse


if __name__ == "__main__":
    # Exit with an exception, so that the workers are stopped and their files removed.
    for stop in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop, lambda number, frame: sys.exit(128 + number))
    sys.exit(main(sys.argv[1:]))
