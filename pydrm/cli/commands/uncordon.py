"""`pydrm uncordon`: lets a cordoned or drained node get resources again."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("node", metavar="NODE")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).uncordon(arguments.node)
    if arguments.json:
        print_json({"uncordoned": arguments.node})
    else:
        print(f"{arguments.node} gets its share when no node has joined for a while, or by: pydrm balance")
    return Exit.OK
