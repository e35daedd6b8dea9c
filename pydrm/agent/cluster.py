"""
`Cluster`: the part of the engine that the agent uses: the state as this node knows it, and a way to propose commands.
"""

from __future__ import annotations

from typing import Protocol

from pydrm.core.commands.request import Command
from pydrm.core.state.answers import Answer
from pydrm.core.state.state import State


class Proposer(Protocol):
    async def propose(self, command: Command, *, timeout: float) -> Answer:
        """
        Put *command* into the log; return the cluster's answer once this node has applied it.

        Raises:
            Unavailable: There was no answer within *timeout* seconds; the command may still take effect.
            ClusterRefused: The command cannot be proposed, because it is too long, for example.
            Superseded, Outdated: This node stops. They are subclasses of `ClusterRefused`: catch them first.
            DrmError: This node stops for another reason; nothing can be proposed here any more.
        """


class Cluster(Proposer, Protocol):
    @property
    def state(self) -> State: ...
