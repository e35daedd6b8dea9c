"""`pydrm top`: show a live overview of nodes, budgets, failed webhook deliveries and resources."""

from __future__ import annotations

import argparse
import shutil
from collections.abc import Mapping
from typing import Any

import attrs

from pydrm.cli.commands.budgets import print_budgets
from pydrm.cli.commands.resources import print_resources
from pydrm.cli.commands.status import print_status
from pydrm.cli.commands.webhooks import print_failed
from pydrm.cli.exits import Exit
from pydrm.cli.listing import listed
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.client.client import Client

FAILED_MAX = 5
RESOURCES_MIN = 5
# The lines above the nodes, the headers of four tables, and the blank lines between them.
LINES_BETWEEN = 18


def configure_top(parser: argparse.ArgumentParser) -> None:
    parser.description = "Refresh an overview every 2 seconds until Ctrl-C. Resources that are not open come first."
    add_client_options(parser)
    parser.add_argument("--once", action="store_true", help="print the overview once and exit")


def run_top(arguments: argparse.Namespace) -> Exit:
    arguments.watch = not arguments.once
    return listed(arguments, _print_all if arguments.json else _show, shows_quorum=True)


def _show(client: Client) -> None:
    status, budgets = client.status(), client.budgets.list()
    failed, resources = client.webhooks.failed(), client.resources()
    print_status(status)
    if budgets:
        print()
        print_budgets(budgets)
    if failed:
        print(f"\n{len(failed)} failed deliveries; most recent:")
        print_failed(failed[-FAILED_MAX:])
    taken = LINES_BETWEEN + len(status["nodes"]) + len(budgets) + len(failed[-FAILED_MAX:])
    room = max(RESOURCES_MIN, shutil.get_terminal_size().lines - taken)
    print()
    print_resources(sorted(resources, key=_is_open)[:room])
    if len(resources) > room:
        print(f"and {len(resources) - room} more: pydrm resources")


def _is_open(row: Mapping[str, Any]) -> bool:
    return bool(row["state"] == "open")


def _print_all(client: Client) -> None:
    failed = [attrs.asdict(delivery) for delivery in client.webhooks.failed()]
    print_json(
        {
            "status": client.status(),
            "budgets": client.budgets.list(),
            "failed": failed,
            "resources": client.resources(),
        }
    )
