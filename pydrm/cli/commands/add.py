"""`pydrm add`: adds resources, or replaces their definitions."""

from __future__ import annotations

import argparse
import sys

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_count


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="JSON or JSON lines; - reads stdin")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    from pydrm.cli.definitions import read_definitions, send_definitions  # imports the state machine

    client = client_of(arguments)
    found = read_definitions(arguments.file)
    if not found.resources:
        print(f"{found.name} has no resources", file=sys.stderr)
    print_count(arguments, "added", send_definitions(found, client.add))
    return Exit.OK
