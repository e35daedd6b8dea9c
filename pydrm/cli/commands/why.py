"""`pydrm why`: explains where a resource is, and why it is not open."""

from __future__ import annotations

import argparse
from datetime import UTC, datetime

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.text.escaping import one_line


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID")
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    seen = client_of(arguments).why(arguments.id)
    if arguments.json:
        print_json(seen)
        return Exit.OK
    at = f" at {seen['holder']}" if seen["holder"] else ""
    since = ""
    if seen["since"]:
        since = f", since {datetime.fromtimestamp(seen['since'], UTC).astimezone():%Y-%m-%d %H:%M:%S}"
    lines = [f"{seen['id']} is {seen['state']}{at}{since}"]
    for label, text in (("why there", seen["here"]), ("why not open", seen["because"]), ("what helps", seen["remedy"])):
        if text:
            lines.append(f"{label + ':':<14}{text}")
    print("\n".join(one_line(line) for line in lines))
    return Exit.OK
