"""
`Peers`: which nodes vote and which are connected, as PySyncObj's core is to see it.

The core treats peers with a vote and without one differently. A peer that gets or loses a vote changes sides, and stays
connected.

A peer that needs a snapshot is linked, but the core must not send to it before it has one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pydrm.engine.raft.syncobj import Core


class Peers:
    """
    Attributes:
        voters: The names of the voters, sorted. This node's name is there if it has a vote.
    """

    def __init__(self, core: Core, voters: Iterable[str]) -> None:
        self.voters = sorted(voters)
        self._core = core
        self._awaiting_snapshot: set[str] = set()
        self._connected: set[str] = set()

    @property
    def any_connected(self) -> bool:
        """Whether any peer is connected, with a vote or without."""
        return bool(self._connected)

    def set_voters(self, voters: Sequence[str]) -> None:
        """Count the votes of these nodes from now on, and of no others. The links stay."""
        before, after = set(self.voters), set(voters)
        for gone in sorted(before - after):
            connected = self.is_connected(gone)
            self._core.disconnected(gone, votes=True)
            self._core.remove_voter(gone)
            if connected:
                # It goes on following the log, and so learns that it has lost its vote.
                self._core.connected(gone, votes=False)
        for new in sorted(after - before):
            connected = self.is_connected(new)
            self._core.disconnected(new, votes=False)
            self._core.add_voter(new)
            if connected:
                self._core.connected(new, votes=True)
        self.voters = sorted(after)

    # --- connections -------------------------------------------------------------------------------------------------

    def is_connected(self, peer: str) -> bool:
        """Whether the core sends to *peer*."""
        return self._core.is_connected(peer)

    def connected(self, peer: str) -> None:
        """Let the core send to *peer* from now on."""
        self._awaiting_snapshot.discard(peer)
        self._connected.add(peer)
        self._core.connected(peer, votes=peer in self.voters)

    def disconnected(self, peer: str) -> None:
        """Let the core send nothing to *peer* any more."""
        self._awaiting_snapshot.discard(peer)
        self._connected.discard(peer)
        self._core.disconnected(peer, votes=peer in self.voters)

    def await_snapshot(self, peer: str) -> None:
        """Let the core send nothing to *peer* until it is `connected` again."""
        self.disconnected(peer)
        self._awaiting_snapshot.add(peer)

    def reconnect_all(self) -> None:
        """Connect all peers again that await a snapshot."""
        for peer in sorted(self._awaiting_snapshot):
            self.connected(peer)
