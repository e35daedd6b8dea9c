"""`pydrm recover --force-new-cluster`: makes a new cluster from one node's data, after a majority is lost for good."""

from __future__ import annotations

import argparse
import json
from pathlib import Path

import attrs

from pydrm.cli.exits import Exit, Failed
from pydrm.cli.options import seconds
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.disk.recovery import Recovered, recover
from pydrm.engine.runtime.host import SystemHost
from pydrm.errors import ConfigurationError, DiskFailed

_WITHOUT_CONSENT = """\
this makes a new cluster from the data in {directory}, and cannot be undone.
Use it only if a majority of the voters is lost for good. While a voter can be repaired, repair it instead.
  - Changes that are not in this directory are lost, even those that the cluster had acknowledged.
  - Stop all nodes of the old cluster: they would hold resources beside the new one.
  - Afterwards, empty the data directories of all other nodes: the new cluster refuses them.
Copy the directory, then run: pydrm recover --force-new-cluster {directory}"""


def configure_recover(parser: argparse.ArgumentParser) -> None:
    parser.description = "Make a new cluster from the data of one node. No node may be running on the data directory."
    parser.add_argument(
        "directory", metavar="DATA_DIR", help="of a voter; if several are left, of the one with the most entries"
    )
    parser.add_argument(
        "--force-new-cluster", action="store_true", help="do it; without this, only print what would happen"
    )
    parser.add_argument(
        "--longest-lease",
        metavar="SECONDS",
        type=seconds,
        default=0.0,
        help="the highest lease_ttl that the cluster had lately, if this directory may not know it "
        "(default: what it knows)",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")


def run_recover(arguments: argparse.Namespace) -> Exit:
    if not arguments.force_new_cluster:
        raise Failed(_WITHOUT_CONSENT.format(directory=arguments.directory), exit=Exit.USAGE)
    if Path(arguments.directory).exists() and not Path(arguments.directory).is_dir():
        raise Failed(f"{arguments.directory} is no directory", exit=Exit.INVALID)
    try:
        done = recover(
            Path(arguments.directory), LocalDisk(), SystemHost().new_id, longest_lease_s=arguments.longest_lease
        )
    except ConfigurationError as error:
        # Without the setting data_dir, which this command does not have.
        raise Failed(str(error).removeprefix(f"{error.field}: "), exit=Exit.INVALID) from error
    except DiskFailed as error:
        raise Failed(f"{error}. Repair that, and run this command again", exit=Exit.FAILURE) from error
    if arguments.json:
        print(json.dumps(attrs.asdict(done), indent=2, ensure_ascii=False))
        return Exit.OK
    for line in [*_what_was_done(done), "", *_what_comes_next(done)]:
        print(line)
    return Exit.OK


def _what_was_done(done: Recovered) -> list[str]:
    began = f"the snapshot of entry {done.snapshot}" if done.snapshot else "the beginning of the log"
    unknown = f" ({done.uncommitted} not known to be committed)" if done.uncommitted else ""
    lost = f"; no voters any more: {', '.join(done.lost_voters)}" if done.lost_voters else ""
    return [
        *(f"ignored     {damage}" for damage in done.passed_over),
        f"read        {began}, and {done.entries} entries after it{unknown}",
        f"wrote       a snapshot as of entry {done.index}, with {done.resources} resources; "
        f"the next token is {done.next_token}",
        f"cluster     {done.cluster_id}; before: {done.former_id}",
        f"voters      {done.node}{lost}",
    ]


def _what_comes_next(done: Recovered) -> list[str]:
    start = (
        f"Start {done.node}. For {done.longest_lease_s:g} s it assigns no resources: an old lease may still be valid."
    )
    if not done.other_nodes:
        return [f"Next: {start}"]
    steps = [
        f"Empty the data directories of all other nodes, including workers: {', '.join(done.other_nodes)}.",
        start,
        f"Start the other nodes with their old settings; they follow {done.node}.",
        *(f"pydrm nodes add {name}" for name in done.lost_voters),
    ]
    return ["Next:", *(f"  {number}. {step}" for number, step in enumerate(steps, start=1))]
