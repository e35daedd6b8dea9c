"""
The replicated state machine on every node: consensus, journal and the links between nodes.

The other folders use `Engine`; another implementation of Raft could stand behind it. Start reading at `engine` and
`replica`.

    engine        `Engine`: the engine's face to the app's loop
    replica       `Replica`: the node's part in the cluster, on the engine's thread; its parts are the modules below
    participant   the interface of what renews leases and acts as the leader on the engine's thread
    config        the configuration and the status of the engine
    host          clock, random numbers, disk, threads: the real ones can be replaced in a simulation
    pauses        keeps the interpreter from stopping the engine's thread for long
    right_of_way  has a busy app's loop let the engine's thread run
    descriptors   keeps the kernel from stopping the app's loop while sockets are opened
    answers       futures on the app's loop that the engine's thread resolves
    mailbox       calls from one thread to another
    ticks         calls a function soon after an event, and from time to time
    applier       applies committed entries to the state
    storage       opens the data directory, and owns the outbox and the snapshotter
    outbox        sends messages only after the journal is on disk
    snapshotter   takes snapshots, sends and installs them, and shortens the log
    transfer      moves a snapshot from node to node

    raft/         PySyncObj behind guards; no other folder imports it
    disk/         the journal, snapshots, the data directory
    links/        connections between nodes: frames, handshake, TLS
    membership/   whether this node belongs to the cluster, votes and leads
    requests/     the requests of this node, until they are answered
"""

from __future__ import annotations

from pydrm.codec import definition_of, resource_of
from pydrm.engine.config import EngineConfig, EngineStatus
from pydrm.engine.engine import REQUEST_BYTES_MAX, Engine
from pydrm.engine.host import Host, SystemHost
from pydrm.engine.links.letters import LETTER_BYTES_MAX
from pydrm.engine.links.tls import Security, TlsFiles
from pydrm.engine.mailbox import Mailbox
from pydrm.engine.participant import Membership, Participant, Port, RaftStatus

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
