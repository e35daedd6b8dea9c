"""The options that several commands have."""

from __future__ import annotations

import argparse
from collections.abc import Callable

from pydrm.text.parsing import duration_s

TIMEOUT_MAX_S = 600
DEMO_NODES_RANGE = (3, 9)
DEMO_RESOURCES_RANGE = (1, 5000)


def add_client_options(parser: argparse.ArgumentParser, *, again: bool = False, listing: bool = False) -> None:
    """
    Add the options of a command that asks a node's admin API.

    Args:
        listing: Whether the command lists something, and can do so again and again.
        again: Whether the command before this one has the same options. Then they have no defaults here: argparse would
            write these over the options that stand before the sub-command.
    """
    default = argparse.SUPPRESS if again else None
    parser.add_argument("--json", action="store_true", default=default or False, help="print JSON")
    parser.add_argument(
        "--admin",
        metavar="URL",
        default=default,
        help="a node's admin API (default: PYDRM_ADMIN, or http://127.0.0.1:8001)",
    )
    parser.add_argument("--timeout", metavar="SECONDS", type=seconds, default=default or 10.0, help="default: 10")
    if listing:
        add_watch(parser)


def add_watch(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--watch", action="store_true", help="list again every 2 seconds, until Ctrl-C")


def add_demo_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of `pydrm demo`. `pydrm.testing.demo` exports this function as `add_arguments`."""
    parser.description = (
        "Start a third party and some nodes on this machine. Kill one node, start it again, and stop another. Print "
        "how long each resource had no holder, or two, as the third party saw it. Leaves nothing behind."
    )
    parser.add_argument("--nodes", metavar="N", type=_count(DEMO_NODES_RANGE), default=3, help="default: 3")
    parser.add_argument("--resources", metavar="N", type=_count(DEMO_RESOURCES_RANGE), default=12, help="default: 12")
    parser.add_argument("--json", action="store_true", help="print the result as JSON, and what goes on to stderr")


def seconds(text: str) -> float:
    duration = duration_s(text)
    number = float(text) if duration is None else float(duration)
    if not 0 < number <= TIMEOUT_MAX_S:
        raise argparse.ArgumentTypeError(f"must be above 0 and up to {TIMEOUT_MAX_S}")
    return number


def _count(limits: tuple[int, int]) -> Callable[[str], int]:
    least, most = limits

    def count(text: str) -> int:
        number = int(text)
        if not least <= number <= most:
            raise argparse.ArgumentTypeError(f"must be from {least} to {most}")
        return number

    return count
