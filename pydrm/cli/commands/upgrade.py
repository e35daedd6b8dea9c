"""`pydrm upgrade`: tells whether an upgrade can still be undone, or ends that."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.listing import listed
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.text.escaping import one_line


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Tell which protocol is in force. Until a newer one is, nodes can go back to their former version of pydrm."
    )
    parser.set_defaults(change=None)
    add_client_options(parser, listing=True)
    changes = parser.add_subparsers(dest="change", metavar="CHANGE")
    finish = changes.add_parser("finish", help="use all that is new now, and not a day after the upgrade")
    add_client_options(finish, again=True)


def run(arguments: argparse.Namespace) -> Exit:
    if not arguments.change:
        return listed(arguments, lambda client: _show(arguments, client.status()))
    protocol = client_of(arguments).finish_upgrade()
    if arguments.json:
        print_json({"protocol": protocol})
    else:
        print(f"protocol {protocol} is in force")
    return Exit.OK


def _show(arguments: argparse.Namespace, seen: Mapping[str, Any]) -> None:
    # A node of 0.1.0 does not tell.
    protocol = seen.get("protocol", {"in_force": 1, "newest": 1, "waits_for": ""})
    if arguments.json:
        print_json(protocol)
        return
    print(f"protocol {protocol['in_force']} is in force")
    if protocol["waits_for"]:
        print(f"protocol {protocol['newest']} waits: {one_line(protocol['waits_for'])}")
