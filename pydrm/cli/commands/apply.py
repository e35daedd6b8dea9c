"""`pydrm apply`: gives a cluster the resources, sources and budgets that a configuration has."""

from __future__ import annotations

import argparse
import sys

from pydrm.cli.client import client_of
from pydrm.cli.diff import Differences
from pydrm.cli.exits import Exit, Failed
from pydrm.cli.options import add_client_options
from pydrm.cli.output.results import print_json
from pydrm.client.client import Client
from pydrm.config.config import Applicable
from pydrm.errors import ConfigurationError


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("config", metavar="CONFIG.toml")
    parser.add_argument("--dry-run", action="store_true", help="only print what would change")
    parser.add_argument(
        "--prune", action="store_true", help="also remove what an earlier `apply` has listed and the file no longer has"
    )
    add_client_options(parser)


def run(arguments: argparse.Namespace) -> Exit:
    """Print what differs, and change it unless that is a dry run."""
    try:
        applicable = Applicable.load(arguments.config)
    except ConfigurationError as error:
        text = str(error) if error.field == arguments.config else f"{arguments.config}: {error}"
        raise Failed(text, exit=Exit.INVALID) from error
    client = client_of(arguments)
    _refuse_another_cluster(applicable, client, arguments.config)
    differences = Differences.find(applicable, client, prune=arguments.prune)
    if not arguments.json:
        _print(differences)
    if not arguments.dry_run:
        differences.end(client, arguments.config)
    if arguments.json:
        print_json({**differences.as_json(), "applied": not arguments.dry_run})
    elif arguments.dry_run:
        print("nothing was changed: this was a dry run", file=sys.stderr)
    return Exit.OK


def _refuse_another_cluster(applicable: Applicable, client: Client, config: str) -> None:
    cluster = client.status()["cluster"]
    if applicable.cluster not in (None, cluster):
        message = f"{config} is for the cluster {applicable.cluster!r}, and the node is one of {cluster!r}"
        raise Failed(f"{message}: name another by --admin", exit=Exit.CONFLICT)


def _print(differences: Differences) -> None:
    for id in differences.new:
        print(f"new      {id}")
    for id, fields in differences.changed.items():
        print(f"changed  {id}: {', '.join(fields)}")
    for id in differences.gone:
        print(f"removed  {id}")
    for group, limits in differences.budgets.items():
        print(f"budget   {group}: {', '.join(f'{name} {limit:g}' for name, limit in limits.items())}")
    for group in differences.gone_budgets:
        print(f"budget   {group}: removed")
    if differences.is_empty:
        print("the cluster has all of this already")
    if differences.others:
        why = "resources that are not in the file and stay, because `apply` has not added them"
        print(f"{why}: {differences.others}", file=sys.stderr)
