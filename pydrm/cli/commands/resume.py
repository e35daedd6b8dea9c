"""`pydrm resume`: ends the pause or the quarantine of resources."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_done


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("ids", metavar="ID", nargs="+")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    print_done(arguments, "resumed", client_of(arguments).resume(*arguments.ids))
    return Exit.OK
