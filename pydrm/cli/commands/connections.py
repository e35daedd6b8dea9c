"""Commands that act on an open connection: `reconnect`, `send`, `release`, and `audit`, which lists forced releases."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit, Failed
from pydrm.cli.listing import listed
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.cli.output.tables import print_table
from pydrm.text.parsing import as_utf8


def configure_reconnect(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID")
    parser.add_argument("--reason", metavar="TEXT", default="", help="shown with the resource")
    add_client_options(parser)


def run_reconnect(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).reconnect(arguments.id, reason=arguments.reason)
    if arguments.json:
        print_json({"reconnected": arguments.id})
    else:
        print(f"{arguments.id} is reconnecting")
    return Exit.OK


def configure_send(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID")
    parser.add_argument("data", metavar="DATA", help="text; - reads stdin")
    parser.add_argument("--binary", action="store_true", help="send DATA as bytes")
    add_client_options(parser)


def run_send(arguments: argparse.Namespace) -> Exit:
    """Send DATA, or all of stdin including any trailing newline."""
    if arguments.data != "-":
        data: str | bytes = arguments.data.encode() if arguments.binary else arguments.data
    else:
        content = sys.stdin.buffer.read()
        try:
            data = content if arguments.binary else as_utf8(content).decode()
        except UnicodeDecodeError as error:
            raise Failed(f"stdin is not UTF-8: {error}; send it with --binary", exit=Exit.INVALID) from error
    delivered = client_of(arguments).send(arguments.id, data)
    if arguments.json:
        print_json({"node": delivered.node, "token": delivered.token})
    else:
        print(f"sent by {delivered.node} with fencing token {delivered.token}")
    return Exit.OK


def configure_release(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Force-release a resource from a holder that does not close it. Another node opens it immediately, even if the "
        "old holder still has it open, so the third party may see both."
    )
    parser.add_argument("id", metavar="ID")
    parser.add_argument("--reason", metavar="TEXT", required=True, help="shown by `pydrm audit`")
    add_client_options(parser)


def run_release(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).force_release(arguments.id, reason=arguments.reason)
    if arguments.json:
        print_json({"released": arguments.id})
    else:
        print(f"released {arguments.id} by force")
    return Exit.OK


def configure_audit(parser: argparse.ArgumentParser) -> None:
    add_client_options(parser, listing=True)


def run_audit(arguments: argparse.Namespace) -> Exit:
    return listed(arguments, lambda client: _show_audit(arguments, client.audit()))


def _show_audit(arguments: argparse.Namespace, seen: Sequence[Mapping[str, Any]]) -> None:
    if arguments.json:
        print_json(seen)
        return
    columns = ("number", "id", "node", "token", "reason")
    print_table(columns, [[row[column] for column in columns] for row in seen])
