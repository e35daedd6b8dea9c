"""`pydrm cordon`: has a node get nothing new."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Have a node get nothing new until `pydrm uncordon`, also after it was started again. Its resources stay."
    )
    parser.add_argument("node", metavar="NODE")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).cordon(arguments.node)
    if arguments.json:
        print_json({"cordoned": arguments.node})
    else:
        print(f"{arguments.node} gets nothing new, until: pydrm uncordon {arguments.node}")
    return Exit.OK
