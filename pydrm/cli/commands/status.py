"""`pydrm status`: show the cluster status as seen by one node."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from pydrm.cli.commands.nodes import print_nodes
from pydrm.cli.exits import Exit
from pydrm.cli.listing import listed
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.text.escaping import one_line

# Descriptions of the lost-message counters.
_LOST_MESSAGES = {
    "callback_failures": "failed in a callback",
    "dropped_messages": "dropped because the lease had expired",
    "overflowed_messages": "dropped for newer ones",
    "undecodable_messages": "were not JSON",
    "cut_off_entries": "trimmed by Redis before they were read",
}
_SHOWN_IF_0 = ("callback_failures", "dropped_messages")


def configure_status(parser: argparse.ArgumentParser) -> None:
    add_client_options(parser, listing=True)


def run_status(arguments: argparse.Namespace) -> Exit:
    show = print_json if arguments.json else print_status
    return listed(arguments, lambda client: show(client.status()), shows_quorum=True)


def print_status(seen: Mapping[str, Any]) -> None:
    quorum = "has quorum" if seen["has_majority"] else "NO QUORUM"
    counts = seen["resources"]
    print(f"cluster    {seen['cluster']}, seen by {seen['node']}: {quorum}")
    print(f"leader     {seen['leader'] or 'none'} in term {seen['term']}, {seen['applied']} entries applied")
    # Older nodes do not send this field.
    if seen["has_majority"] and (tolerated := seen.get("tolerated_voter_failures")) is not None:
        print(f"voters     {', '.join(seen['voters'])}: {tolerated or 'no'} more may fail without losing quorum")
    print(
        f"resources  {counts['total']}: {counts['held']} held ({counts['open']} open, {counts['failing']} failing), "
        f"{counts['unheld']} unheld, {counts['moving']} moving, "
        f"{counts['parked']} paused or quarantined"
    )
    lease = seen["lease"]
    print(f"lease      {'valid' if lease['valid'] else 'NOT VALID: holds nothing'}, incarnation {lease['incarnation']}")
    if messages := seen.get("messages"):
        lost = [
            f"{messages[name]} {fate}"
            for name, fate in _LOST_MESSAGES.items()
            if messages.get(name) or name in _SHOWN_IF_0
        ]
        print(f"messages   {', '.join(lost)}, since {seen['node']} started")
    if (store := seen.get("event_store")) and (store["events"] or store["dropped"]):
        print(f"events     {store['events']} stored, {store['fill']:.0%} full, {store['dropped']} deliveries dropped")
        for row in store["backlogs"]:
            size = f"{row['deliveries']} deliveries, {row['bytes'] / 2**20:.1f} MiB"
            print(f"backlog    {one_line(row['id'])}: {size}, {row['dropped']} dropped")
    if problem := seen.get("problem"):
        print(f"problem    {one_line(problem)}")
    print()
    print_nodes(seen["nodes"])
