"""
The replicated state machine on every node: consensus, journal and the links between nodes.

The other folders use `Engine`; another implementation of Raft could stand behind it. Start reading at `engine` and
`replica`.

    raft/         PySyncObj behind guards; no other folder imports it
    disk/         the journal, snapshots, the data directory
    links/        connections between nodes: frames, handshake, TLS
    membership/   whether this node belongs to the cluster, votes and leads
    requests/     the requests of this node, until they are answered
"""

from __future__ import annotations

from pydrm.core.codec import definition_of, resource_of
from pydrm.engine.config import EngineConfig, EngineStatus
from pydrm.engine.engine import REQUEST_BYTES_MAX, Engine
from pydrm.engine.links.rpc import LETTER_BYTES_MAX
from pydrm.engine.links.tls import Security, TlsFiles
from pydrm.engine.participant import Membership, Participant, Port, RaftStatus
from pydrm.engine.runtime.host import Host, SystemHost
from pydrm.engine.runtime.mailbox import Mailbox

__all__ = [
    "LETTER_BYTES_MAX",
    "REQUEST_BYTES_MAX",
    "Engine",
    "EngineConfig",
    "EngineStatus",
    "Host",
    "Mailbox",
    "Membership",
    "Participant",
    "Port",
    "RaftStatus",
    "Security",
    "SystemHost",
    "TlsFiles",
    "definition_of",
    "resource_of",
]
