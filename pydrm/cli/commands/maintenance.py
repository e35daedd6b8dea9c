"""Commands for planned maintenance: `balance`, `cordon`, `uncordon`, `drain`, `plan` and `move`."""

from __future__ import annotations

import argparse
import sys
from typing import TYPE_CHECKING

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.progress import Progress
from pydrm.cli.output.results import print_json
from pydrm.text.escaping import one_line

if TYPE_CHECKING:
    from pydrm.results import LeftRow, Plan

# How many of the resources that are left are printed.
NAMED = 20


def configure_balance(parser: argparse.ArgumentParser) -> None:
    parser.description = "Give each node its share of the resources now, and not some time after the last one joined."
    add_client_options(parser)


def run_balance(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).balance()
    if arguments.json:
        print_json({"balanced": True})
    else:
        print("each node gets its share now")
    return Exit.OK


def configure_cordon(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Have a node get nothing new until `pydrm uncordon`, also after it was started again. Its resources stay."
    )
    parser.add_argument("node", metavar="NODE")
    add_client_options(parser)


def run_cordon(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).cordon(arguments.node)
    if arguments.json:
        print_json({"cordoned": arguments.node})
    else:
        print(f"{arguments.node} gets nothing new, until: pydrm uncordon {arguments.node}")
    return Exit.OK


def configure_uncordon(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("node", metavar="NODE")
    add_client_options(parser)


def run_uncordon(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).uncordon(arguments.node)
    if arguments.json:
        print_json({"uncordoned": arguments.node})
    else:
        print(f"{arguments.node} gets its share when no node has joined for a while, or by: pydrm balance")
    return Exit.OK


def configure_drain(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Cordon a node, and have it hand over all that it holds, while its process goes on. Returns when that is done, "
        "or after --timeout, with exit code 6 and the names of what is left. `pydrm uncordon` ends it."
    )
    parser.add_argument("node", metavar="NODE")
    add_client_options(parser)


def run_drain(arguments: argparse.Namespace) -> Exit:
    client = client_of(arguments)
    held = next((row["held"] for row in client.status()["nodes"] if row["node"] == arguments.node), 0)
    with Progress(max(held, 1)) as progress:
        left = client.drain(arguments.node, on_progress=lambda count: progress.show("draining", max(held - count, 0)))
    if arguments.json:
        print_json({"drained": arguments.node, "left": left})
    elif not left:
        print(f"{arguments.node} holds nothing, and gets nothing until: pydrm uncordon {arguments.node}")
    if left:
        _print_left(arguments.node, left)
    return Exit.TIMEOUT if left else Exit.OK


def _print_left(node: str, left: list[LeftRow]) -> None:
    goes_on = any(row["goes_on"] for row in left)
    rest = "; the drain goes on" if goes_on else ""
    lines = [f"{node} still holds {len(left)} resource{'' if len(left) == 1 else 's'}{rest}:"]
    lines += [f"  {row['id']}: {row['why']}" for row in left[:NAMED]]
    if len(left) > NAMED:
        lines.append(f"  and {len(left) - NAMED} more: pydrm drain {node} --json")
    print("\n".join(map(one_line, lines)), file=sys.stderr)


def configure_plan(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Tell what a node would hand over if it stopped now, to which nodes, and how long that takes. Changes nothing. "
        "Exit code 0: stopping it is safe. 8: it is not."
    )
    parser.add_argument("--without", metavar="NODE", required=True)
    add_client_options(parser)


def run_plan(arguments: argparse.Namespace) -> Exit:
    plan = client_of(arguments).plan(without=arguments.without)
    if arguments.json:
        print_json(plan)
    else:
        _print_plan(plan)
    return Exit.OK if plan["is_safe"] else Exit.UNSAFE


def _print_plan(plan: Plan) -> None:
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


def configure_move(parser: argparse.ArgumentParser) -> None:
    parser.description = "Have a node hold a resource. Its present holder keeps it until that node is ready to open it."
    parser.add_argument("id", metavar="ID")
    parser.add_argument("node", metavar="NODE")
    add_client_options(parser)


def run_move(arguments: argparse.Namespace) -> Exit:
    client_of(arguments).move(arguments.id, arguments.node)
    if arguments.json:
        print_json({"moved": arguments.id, "to": arguments.node})
    else:
        print(one_line(f"{arguments.id} goes to {arguments.node}"))
    return Exit.OK
