"""
`COMMANDS`, the list of all commands, and the parser that has their arguments.

A new command is a line in `COMMANDS` and a module in `pydrm.cli.commands`.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from importlib import import_module

from pydrm.cli.parser import Parser

# By name, in the order in which people need them. docs/cli.md has the same order.
COMMANDS = {
    "demo": "run three nodes on this machine, kill one, and measure the gap",
    "check": "check a configuration without starting a node",
    "run": "run a node; SIGTERM or SIGINT makes it hand over its resources and exit",
    "status": "show the cluster as one node sees it",
    "add": "add resources, or replace their definitions",
    "apply": "give the cluster the resources, sources and budgets of a configuration",
    "resources": "list the resources with their states, holders and tokens",
    "remove": "remove resources",
    "top": "show the cluster on one screen, again and again",
    "why": "explain where a resource is, and why it is not open",
    "history": "list what has happened to the resources, or follow it",
    "pause": "close resources, and leave them without a holder until they are resumed",
    "resume": "end the pause or the quarantine of resources",
    "reconnect": "have the holder of a resource open another connection",
    "send": "send data over the connection that a resource's holder has open",
    "release": "take a resource by force from a holder that does not close it",
    "audit": "list the releases by force, with their reasons",
    "budgets": "list or change the limits that all nodes together keep",
    "webhooks": "list failed deliveries, repeat them, or publish an event",
    "nodes": "list the nodes, change which of them vote, or forget one",
    "balance": "give each node its share of the resources now",
    "cordon": "have a node get nothing new, also after it was started again",
    "uncordon": "let a cordoned or drained node get resources again",
    "drain": "have a node hand over all that it holds, while its process goes on",
    "plan": "tell what a node would hand over, and whether stopping it is safe",
    "move": "have a node of your choice hold a resource",
    "settings": "show the settings that all nodes share, or change one",
    "upgrade": "tell whether an upgrade can still be undone, or end that",
    "certs": "make and show certificates for TLS between nodes",
    "wal": "show or check the journal in a data directory",
    "snapshot": "show and check the snapshots in a data directory",
    "recover": "make a new cluster from one node after losing a majority for good",
    "docs": "print a page of the documentation",
    "completion": "print the script by which your shell completes commands",
}


def make_parser(words: Sequence[str] | None = None) -> argparse.ArgumentParser:
    """
    Make the parser of `pydrm`; `command` in its result names the command.

    Args:
        words: The words of a command line. If it begins with a command, the parser knows no other one: `pydrm status`
            must start fast. Otherwise only commands among them get their arguments. None: all commands get them.
    """
    parser = Parser(
        prog="pydrm",
        description="Distributed real-time resources, each held by exactly one node.",
        epilog="Exit codes: 0 ok, 1 failure, 2 usage, 3 node unreachable, 4 no majority, "
        "5 not found or conflict, 6 timeout, 7 configuration or data invalid, 8 not safe to stop.",
    )
    # Of the class, because errors come from the parsers of the commands too.
    Parser.words, Parser.commands = tuple(words or ()), tuple(COMMANDS)
    parser.add_argument("--version", "-V", action=_Version, nargs=0, help="print the version of pydrm")
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name in [words[0]] if words and words[0] in COMMANDS else COMMANDS:
        command = commands.add_parser(name, help=COMMANDS[name])
        if words is None or name in words:
            import_module(f"pydrm.cli.commands.{name}").add_arguments(command)
    return parser


class _Version(argparse.Action):
    """Prints the version, which every report of a bug needs."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        from pydrm import __version__

        print(f"pydrm {__version__}")
        parser.exit()
