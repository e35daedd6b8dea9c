"""Runs seeds of the profile `backlogs`, and prints their violations."""

import argparse
import logging
import multiprocessing
import sys

from tests.scenarios.simulation.backlogs.run import live_with_backlogs, scenario_of

_VIOLATIONS_SHOWN = 10


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0-99", help="a seed or a range")
    parser.add_argument("--trace", action="store_true", help="print every action and event")
    arguments = parser.parse_args()
    first, _, last = arguments.seeds.partition("-")
    seeds = range(int(first), int(last or first) + 1)
    if not seeds:
        parser.error(f"empty seed range: {arguments.seeds}")
    logging.disable(logging.CRITICAL)
    failed = 0
    with multiprocessing.get_context("fork").Pool() as pool:
        for seed, run in zip(seeds, pool.imap(live_with_backlogs, seeds), strict=True):
            if arguments.trace:
                print(*run.trace, f"fingerprint {run.fingerprint}", sep="\n")
            if run.violations:
                failed += 1
                print(f"seed {seed} ({scenario_of(seed)}) failed:", *run.violations[:_VIOLATIONS_SHOWN], sep="\n  ")
    print(f"{len(seeds)} seeds, profile backlogs: {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
