"""Whether the nodes agree on a part of their configuration; see `core.decide.configured` for the rules."""

from pydrm.core.decide.configured import DigestOf, disagreeing, outnumbering
from pydrm.core.state.records.nodes import Incarnation
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.system.clock import Clock

# How long the running nodes wait for nodes with another configuration that are down and at least as many. Otherwise a
# canary would apply its configuration whenever all old replicas restart or are blocked at the same time.
ABSENCE_S = 60.0


class Agreement:
    """
    Args:
        subject: Names the part, such as "budgets".
        digest: This node's digest of that part.
        digest_of: Reads that digest from the capabilities of any node.
    """

    def __init__(self, subject: str, digest: str, digest_of: DigestOf, node: RunningNode, clock: Clock) -> None:
        self._subject = subject
        self._digest = digest
        self._digest_of = digest_of
        self._node = node
        self._clock = clock
        # When this node first waited for each of the nodes that are down.
        self._down_since: dict[Incarnation, float] = {}

    def disagreeing(self) -> list[str]:
        """Return the nodes that have another configuration, or have yet to report theirs."""
        return disagreeing(self._node.engine.state, self._digest, self._digest_of)

    def awaited(self) -> list[str]:
        """Return the nodes that are down and may still return with another configuration."""
        now, down = self._clock.now(), outnumbering(self._node.engine.state, self._digest, self._digest_of)
        self._down_since = {node: self._down_since.get(node, now) for node in down}
        return [name for (name, _), since in self._down_since.items() if now - since < ABSENCE_S]

    def waits_for(self) -> str:
        """Return what has to happen before the nodes agree."""
        others = ", ".join(self.disagreeing())
        if not others and (down := self.awaited()):
            return f"the nodes with another configuration have been down for {ABSENCE_S:g} s: {', '.join(down)}"
        return f"all running nodes have the same {self._subject}" + (f"; waiting for {others}" if others else "")
