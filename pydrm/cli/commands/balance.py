"""`pydrm balance`: gives each node its share of the resources now."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = "Give each node its share of the resources now, and not some time after the last one joined."
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).balance()
    if arguments.json:
        print_json({"balanced": True})
    else:
        print("each node gets its share now")
    return Exit.OK
