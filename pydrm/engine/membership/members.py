"""
`Members`: the Hello with which this node introduces itself, and the voters as this node knows them.

Before the cluster is formed the voters are those of the configuration; after that, those in the data directory; and
from the first applied entry on, those in the state, which commands change.
"""

from __future__ import annotations

from collections.abc import Mapping

from pydrm.core.commands.settings import AddVoter, RemoveVoter
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.state import State
from pydrm.engine.config import EngineConfig
from pydrm.engine.disk.data_directory import DataDirectory
from pydrm.engine.links.frames import Hello
from pydrm.engine.links.handshake import WIRE_FORMAT, WIRE_FORMAT_OLDEST, formation
from pydrm.engine.participant import Membership
from pydrm.errors import ClusterRefused


class Members:
    def __init__(self, config: EngineConfig, directory: DataDirectory, state: State) -> None:
        self._config = config
        self._directory = directory
        self._state = state

    @property
    def revision(self) -> int:
        """Grows with each change of the voters; 0 before the first entry is applied."""
        settings = self._state.settings
        return settings.voters_revision if settings is not None else 0

    @property
    def voters(self) -> dict[str, str]:
        """The replica id of each voter, by name."""
        settings = self._state.settings
        if settings is None:
            return self._directory.identity.members
        return {voter.name: voter.replica_id for voter in settings.voters}

    @property
    def voting(self) -> list[str]:
        """
        The names of the voters. This node's name is left out if another replica of that name has the vote.

        A node that replaces a voter with a lost disk reads in the log that a voter of its name has a vote. It is not
        its own.
        """
        mine = self._directory.identity.replica_id
        return [name for name, id in self.voters.items() if name != self._config.node or id == mine]

    @property
    def addresses(self) -> dict[str, str]:
        """The addresses of the other voters by name, as far as the state has them."""
        settings = self._state.settings
        voters = settings.voters if settings is not None else ()
        return {voter.name: voter.address for voter in voters if voter.address and voter.name != self._config.node}

    def hello(self) -> Hello:
        """Return the Hello of this node as it is now."""
        config, identity = self._config, self._directory.identity
        me = {config.node} if config.role == "voter" else set()
        return Hello(
            version=WIRE_FORMAT,
            cluster=config.cluster,
            node=config.node,
            role=config.role,
            replica_id=identity.replica_id,
            cluster_id=identity.cluster_id,
            boot=identity.boot,
            nonce=config.nonce,
            address=config.advertise,
            voters=tuple(sorted({*config.voters} | me)),
            members=tuple(sorted(self.voters.items())),
            members_revision=self.revision,
            oldest_version=WIRE_FORMAT_OLDEST,
            log_end=self._directory.journal.last_index,
            lease_ttl_ms=round(self._state.lease_ttls_s()[1] * 1000),
        )

    def form(self, hellos: Mapping[str, Hello]) -> bool:
        """
        Record which cluster this node belongs to, if the Hellos of the linked peers allow it. Returns whether it is
        known now.

        The record is permanent. Raises OSError.
        """
        if not self._directory.empty:
            return True
        formed = formation(self.hello(), hellos)
        if formed is None:
            return False
        self._directory.form(formed.cluster_id, formed.members)
        return True

    def addition(self, name: str, hellos: Mapping[str, Hello]) -> AddVoter | None:
        """
        Return the command that gives the node *name* a vote; None if it has one. It must be linked with this node.

        Raises:
            ClusterRefused: The node is not linked (reason "not-found"), or it cannot have a vote ("conflict").
        """
        known = self.voters.get(name)
        hello = hellos.get(name)
        if known is not None and (hello is None or hello.replica_id == known):
            return None
        if hello is None or hello.cluster_id != self._directory.identity.cluster_id:
            message = (
                f"{name} is not linked with {self._config.node}: start it, with the same cluster, an empty data "
                "directory, and peers that list the voters and itself"
            )
            raise ClusterRefused(message, reason="not-found")
        if known is not None:
            raise ClusterRefused(
                f"{name} votes with another data directory: pydrm nodes replace {name}",
                reason="conflict",
            )
        if hello.role == "worker":
            raise ClusterRefused(f'{name} is a worker: start it with role = "voter" first', reason="conflict")
        return AddVoter(name, hello.replica_id, hello.address, self.revision)

    def removal(self, name: str) -> RemoveVoter:
        """
        Return the command that takes the vote of the node *name* away.

        Raises:
            ClusterRefused: The node has no vote (reason "not-found").
        """
        known = self.voters.get(name)
        if known is None:
            message = f"{name} is no voter; the voters are {', '.join(sorted(self.voters))}"
            node = self._state.nodes.get(name)
            if node is not None and node.state is NodeState.LEFT:
                message += f". To drop a worker that has left: pydrm nodes forget {name}"
            raise ClusterRefused(message, reason="not-found")
        return RemoveVoter(name, known, self.revision)

    def membership(self, hellos: Mapping[str, Hello]) -> Membership:
        """Return the voters that the data directory records, with their addresses, for the participant."""
        identity = self._directory.identity
        addresses = {name: hello.address for name, hello in hellos.items()} | dict(self._config.voters)
        addresses[self._config.node] = self._config.advertise
        voters = tuple(Voter(name, id, addresses.get(name, "")) for name, id in sorted(identity.members.items()))
        return Membership(identity.cluster_id, voters, self._directory.on_this_host)
