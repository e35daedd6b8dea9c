"""`pydrm drain`: has a node hand over all that it holds, while its process goes on."""

from __future__ import annotations

import argparse
import sys

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.progress import Progress
from pydrm.cli.output.results import print_json
from pydrm.results import LeftRow
from pydrm.text.escaping import one_line

# How many of the resources that are left are printed.
NAMED = 20


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Cordon a node, and have it hand over all that it holds, while its process goes on. Returns when that is done, "
        "or after --timeout, with exit code 6 and the names of what is left. `pydrm uncordon` ends it."
    )
    parser.add_argument("node", metavar="NODE")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    client = client_of(arguments)
    held = next((row["held"] for row in client.status()["nodes"] if row["node"] == arguments.node), 0)
    with Progress(max(held, 1)) as progress:
        left = client.drain(arguments.node, on_progress=lambda count: progress.show("draining", max(held - count, 0)))
    if arguments.json:
        print_json({"drained": arguments.node, "left": left})
    elif not left:
        print(f"{arguments.node} holds nothing, and gets nothing until: pydrm uncordon {arguments.node}")
    if left:
        _print_left(arguments.node, left)
    return Exit.TIMEOUT if left else Exit.OK


def _print_left(node: str, left: list[LeftRow]) -> None:
    goes_on = any(row["goes_on"] for row in left)
    rest = "; the drain goes on" if goes_on else ""
    lines = [f"{node} still holds {len(left)} resource{'' if len(left) == 1 else 's'}{rest}:"]
    lines += [f"  {row['id']}: {row['why']}" for row in left[:NAMED]]
    if len(left) > NAMED:
        lines.append(f"  and {len(left) - NAMED} more: pydrm drain {node} --json")
    print("\n".join(map(one_line, lines)), file=sys.stderr)
