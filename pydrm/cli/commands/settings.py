"""`pydrm settings`: shows the settings that all nodes share, or changes one."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit, Failed
from pydrm.cli.listing import listed
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.cli.output.tables import print_table


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = "Show the settings that all nodes share. With set: change one, while the cluster works."
    parser.set_defaults(change=None)
    add_client_options(parser, listing=True)
    changes = parser.add_subparsers(dest="change", metavar="CHANGE")
    change = changes.add_parser("set", help="change a setting")
    change.add_argument("name", metavar="NAME", help="such as lease_ttl")
    change.add_argument("value", metavar="VALUE", help="such as 5 or 5s")
    add_client_options(change, again=True)


def run(arguments: argparse.Namespace) -> Exit:
    if not arguments.change:
        return listed(arguments, lambda client: _show(arguments, client.settings.get()))
    client = client_of(arguments)
    known = client.settings.get()
    if arguments.name not in known:
        raise Failed(f"there is no setting {arguments.name!r}; there is {', '.join(known)}", exit=Exit.USAGE)
    client.settings.set(**{arguments.name: arguments.value})
    _show(arguments, client.settings.get())
    return Exit.OK


def _show(arguments: argparse.Namespace, seen: Mapping[str, Any]) -> None:
    if arguments.json:
        print_json(seen)
    else:
        print_table(("setting", "value"), [[name, _text(value)] for name, value in seen.items()])


def _text(value: float | None) -> str:
    return "" if value is None else f"{value:g} s"
