"""`pydrm demo`: shows on this machine what pydrm is for. It is in `pydrm.testing`, beside the third party it needs."""

from __future__ import annotations

import argparse
from collections.abc import Callable

NODES_RANGE = (3, 9)
RESOURCES_RANGE = (1, 5000)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Start a third party and some nodes on this machine. Kill one node, start it again, and stop another. Print "
        "how long each resource had no holder, or two, as the third party saw it. Leaves nothing behind."
    )
    parser.add_argument("--nodes", metavar="N", type=_count(NODES_RANGE), default=3, help="default: 3")
    parser.add_argument("--resources", metavar="N", type=_count(RESOURCES_RANGE), default=12, help="default: 12")
    parser.add_argument("--json", action="store_true", help="print the result as JSON, and what goes on to stderr")


def run(arguments: argparse.Namespace) -> int:
    from pydrm.testing.demo import run as run_demo  # imports everything

    return run_demo(arguments)


def _count(limits: tuple[int, int]) -> Callable[[str], int]:
    least, most = limits

    def count(text: str) -> int:
        number = int(text)
        if not least <= number <= most:
            raise argparse.ArgumentTypeError(f"must be from {least} to {most}")
        return number

    return count
