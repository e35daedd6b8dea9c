"""`pydrm audit`: lists the releases by force."""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from typing import Any

from pydrm.cli.exits import Exit
from pydrm.cli.listing import listed
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.cli.output.tables import print_table


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_client_options(parser, listing=True)


def run(arguments: argparse.Namespace) -> Exit:
    return listed(arguments, lambda client: _show(arguments, client.audit()))


def _show(arguments: argparse.Namespace, seen: Sequence[Mapping[str, Any]]) -> None:
    if arguments.json:
        print_json(seen)
        return
    columns = ("number", "id", "node", "token", "reason")
    print_table(columns, [[row[column] for column in columns] for row in seen])
