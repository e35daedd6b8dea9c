"""`pydrm pause`: closes resources, and leaves them without a holder."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_done


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("ids", metavar="ID", nargs="+")
    parser.add_argument("--reason", metavar="TEXT", default="", help="shown with the resources")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    print_done(arguments, "paused", client_of(arguments).pause(*arguments.ids, reason=arguments.reason))
    return Exit.OK
