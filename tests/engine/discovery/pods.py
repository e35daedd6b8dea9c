"""Builders of pods, and of what they reply during discovery."""

from collections.abc import Collection
from typing import Any

from pydrm.core.state.records.settings import Voter
from pydrm.engine.discovery.pods import Pod
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.links.frames import ReplicaStatus
from pydrm.engine.links.prober import SILENT


def at(number: int) -> str:
    return f"10.0.0.{number}:7001"


def pod(number: int, *, has_started: bool = True, is_running: bool = True, **fields: Any) -> Pod:
    fields = {"workload": f"w{number}", "node_prefix": f"p{number}-", **fields}
    return Pod(f"p{number}", f"uid{number}", (f"10.0.0.{number}",), has_started, is_running, **fields)


def new(number: int, **fields: Any) -> ReplicaStatus:
    return ReplicaStatus("orders", f"r{number}", f"id{number}", "voter", at(number), **fields)


def member(number: int, *, voters: Collection[int] = (1, 8, 9), **fields: Any) -> ReplicaStatus:
    listed = tuple(Voter(f"r{one}", f"id{one}", at(one)) for one in voters)
    return new(number, **{"cluster_id": "old", "voters": listed, "revision": 1, **fields})


def results_of(*replicas: ReplicaStatus, silent: Collection[str] = ()) -> ProbeResults:
    found = {one.address: one for one in replicas}
    return ProbeResults((*found, *silent), found, dict.fromkeys(silent, SILENT))
