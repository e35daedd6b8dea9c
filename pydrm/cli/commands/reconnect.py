"""`pydrm reconnect`: has the holder of a resource open another connection."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID")
    parser.add_argument("--reason", metavar="TEXT", default="", help="shown with the resource")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).reconnect(arguments.id, reason=arguments.reason)
    if arguments.json:
        print_json({"reconnected": arguments.id})
    else:
        print(f"{arguments.id} gets another connection")
    return Exit.OK
