"""`pydrm move`: has a node of one's choice hold a resource."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.text.escaping import one_line


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = "Have a node hold a resource. Its present holder keeps it until that node is ready to open it."
    parser.add_argument("id", metavar="ID")
    parser.add_argument("node", metavar="NODE")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).move(arguments.id, arguments.node)
    if arguments.json:
        print_json({"moved": arguments.id, "to": arguments.node})
    else:
        print(one_line(f"{arguments.id} goes to {arguments.node}"))
    return Exit.OK
