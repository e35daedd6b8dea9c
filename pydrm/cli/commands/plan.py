"""`pydrm plan`: tells which resources a node would hand over if it stopped, and whether that is safe."""

from __future__ import annotations

import argparse

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.results import Plan
from pydrm.text.escaping import one_line


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Tell what a node would hand over if it stopped now, to which nodes, and how long that takes. Changes nothing. "
        "Exit code 0: stopping it is safe. 8: it is not."
    )
    parser.add_argument("--without", metavar="NODE", required=True)
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    plan = client_of(arguments).plan(without=arguments.without)
    if arguments.json:
        print_json(plan)
    else:
        _print(plan)
    return Exit.OK if plan["is_safe"] else Exit.UNSAFE


def _print(plan: Plan) -> None:
    node, count = plan["without"], len(plan["ids"])
    if count:
        to = ", ".join(f"{taken} to {name}" for name, taken in plan["to"].items())
        print(f"{node} would hand over {count} resource{'' if count == 1 else 's'}{f': {to}' if to else ''}")
        print(f"that takes {plan['seconds']:g} s or more; if its drain_timeout is less, first: pydrm drain {node}")
    else:
        print(f"{node} holds nothing")
    for problem in plan["problems"]:
        print(one_line(f"problem: {problem}"))
    print(f"stopping {node} is {'safe' if plan['is_safe'] else 'not safe'}")
