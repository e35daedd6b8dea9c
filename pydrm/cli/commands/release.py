"""`pydrm release`: takes a resource by force from a holder that does not close it."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Take a resource from a holder that does not close it. Another node opens it at once, although the old holder "
        "may still have it open: the third party may see both."
    )
    parser.add_argument("id", metavar="ID")
    parser.add_argument("--reason", metavar="TEXT", required=True, help="shown by `pydrm audit`")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).force_release(arguments.id, reason=arguments.reason)
    if arguments.json:
        print_json({"released": arguments.id})
    else:
        print(f"released {arguments.id} by force")
    return Exit.OK
