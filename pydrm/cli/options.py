"""Shared command-line options and argument types."""

import argparse
import contextlib
from collections.abc import Callable

from pydrm.text.parsing import duration_s

TIMEOUT_MAX_S = 600
DEMO_NODES_RANGE = (3, 9)
DEMO_RESOURCES_RANGE = (1, 5000)


def add_client_options(parser: argparse.ArgumentParser, *, again: bool = False, listing: bool = False) -> None:
    """
    Add the options of a command that calls a node's admin API.

    Args:
        listing: Whether the command prints a listing, and therefore supports --watch.
        again: Whether the parent command has the same options. If so, they get no defaults here, because argparse would
            overwrite values given before the subcommand.
    """
    default = argparse.SUPPRESS if again else None
    parser.add_argument("--json", action="store_true", default=default or False, help="print JSON")
    parser.add_argument(
        "--admin",
        metavar="URL",
        default=default,
        help="URL of a node's admin API (default: PYDRM_ADMIN or http://127.0.0.1:8001)",
    )
    parser.add_argument(
        "--timeout", metavar="SECONDS", type=seconds, default=default or 10.0, help="how long to wait (default: 10)"
    )
    if listing:
        add_watch(parser)


def add_watch(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--watch", action="store_true", help="refresh every 2 seconds until Ctrl-C")


def add_demo_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of `pydrm demo`. `pydrm.testing.demo.run` exports this function as `add_arguments`."""
    parser.description = (
        "Start a fake third party and several nodes on this machine. Kill one node, restart it, and stop another. "
        "Report how long each resource had no holder, or two, as seen by the third party. Cleans up afterwards."
    )
    parser.add_argument("--nodes", metavar="N", type=_count(DEMO_NODES_RANGE), default=3, help="default: 3")
    parser.add_argument("--resources", metavar="N", type=_count(DEMO_RESOURCES_RANGE), default=12, help="default: 12")
    parser.add_argument("--json", action="store_true", help="print the result as JSON; progress goes to stderr")


def seconds(text: str) -> float:
    duration = duration_s(text)
    number = float(text) if duration is None else float(duration)
    if not 0 < number <= TIMEOUT_MAX_S:
        raise argparse.ArgumentTypeError(f"must be greater than 0 and at most {TIMEOUT_MAX_S}")
    return number


def fraction(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 0 <= (number := float(text)) <= 1:
            return number
    raise argparse.ArgumentTypeError("must be a number from 0 to 1, such as 0.5")


def _count(limits: tuple[int, int]) -> Callable[[str], int]:
    least, most = limits

    def count(text: str) -> int:
        number = int(text)
        if not least <= number <= most:
            raise argparse.ArgumentTypeError(f"must be between {least} and {most}")
        return number

    return count
