"""`pydrm init`: form a cluster of identical replicas."""

import argparse

import attrs

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.results import Founded
from pydrm.text.escaping import one_line


def configure_init(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Form a new, empty cluster from replicas that use `discover`. Run it once, by hand. Never put it in a start "
        "script or use it to repair an outage: it cannot see replicas that DNS hides."
    )
    parser.add_argument("--replicas", metavar="N", type=int, required=True, help="how many new replicas are running")
    parser.add_argument("--replaces", metavar="ID", default="", help="discard this cluster, which has lost its quorum")
    add_client_options(parser)


def run_init(arguments: argparse.Namespace) -> Exit:
    return print_new_cluster(
        arguments, client_of(arguments).replicas.init(arguments.replicas, replaces=arguments.replaces)
    )


def print_new_cluster(arguments: argparse.Namespace, founded: Founded) -> Exit:
    if arguments.json:
        print_json(attrs.asdict(founded))
        return Exit.OK
    before = f"; it replaces {founded.replaces}, whose other replicas exit" if founded.replaces else ""
    print(one_line(f"cluster  {founded.cluster_id}{before}"))
    print(one_line(f"voters   {', '.join(founded.voters)}"))
    print("It assigns resources after one lease_ttl. New replicas join automatically.")
    if founded.unreachable:
        names = ", ".join(founded.unreachable)
        print(one_line(f"Delete these replicas, or stop them and move their data directories aside: {names}"))
    return Exit.OK
