"""
The configuration of the engine, and the status that it reports.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec

from pydrm.engine.links.tls import Security


class EngineConfig(msgspec.Struct, frozen=True):
    """
    Attributes:
        bind, advertise: "host:port" to listen on, and under which peers reach it.
        voters: The address of each voter by name, also of this node if it votes. With no voter, or only this node, it
            is a cluster of one.
        data_dir: None keeps everything in memory; only for a cluster of one, and for workers.
        nonce: Random; tells this process from any other that runs under this name.
        security: How peers prove who they are. By default they do not, and the node talks on loopback only.
        role: "voter", or "worker" for a node that only follows.
    """

    cluster: str
    node: str
    bind: str
    advertise: str
    voters: Mapping[str, str]
    data_dir: Path | None
    nonce: str
    role: str = "voter"
    security: Security = msgspec.field(default_factory=Security)


class EngineStatus(msgspec.Struct, frozen=True):
    """
    Attributes:
        digest: That of the state as of entry `applied`.
        has_majority: Whether a majority answered lately, as far as this node can tell.
        linked: The peers that are connected.
        votes: Whether this node has a vote.
        voters: All nodes with a vote.
        elections_won: How often this node has become the leader.
        problem: What keeps this node from taking part, in words; "" if nothing is known.
    """

    leader: str | None = None
    term: int = 0
    applied: int = 0
    digest: int = 0
    has_majority: bool = False
    formed: bool = False
    linked: tuple[str, ...] = ()
    votes: bool = False
    voters: tuple[str, ...] = ()
    elections_won: int = 0
    problem: str = ""
