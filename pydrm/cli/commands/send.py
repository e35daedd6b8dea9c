"""`pydrm send`: sends data over the connection that a resource's holder has open."""

from __future__ import annotations

import argparse
import sys

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit, Failed
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.text.parsing import as_utf8


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID")
    parser.add_argument("data", metavar="DATA", help="text; - reads stdin")
    parser.add_argument("--binary", action="store_true", help="send DATA as bytes")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    """Send the argument, or all of stdin with its last line break."""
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
        print(f"sent by {delivered.node} under token {delivered.token}")
    return Exit.OK
