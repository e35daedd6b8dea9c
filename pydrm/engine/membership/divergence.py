"""
Detects replicas whose state has diverged, and stops them.

Replicas that applied the same entries are equal. If two differ, one of them has a bug, or corrupted memory. After every
`DIGEST_INTERVAL`th entry each replica sends the digest of its state to all others.

    Rule 1.  A replica that a majority of the voters contradicts is wrong, and must stop. If it is the leader, the
             others elect a new one.
    Rule 2.  When no digest can have a majority any more, it is unknown which replica is right, and all must stop.
             They keep their directories, because one of them may be right.
    Rule 3.  Until the missing voters decide, a difference is only logged. One voter is down in every rolling upgrade,
             and stopping the others would turn a harmless difference into an outage.
"""

from collections import Counter
from collections.abc import Callable, Collection

from pydrm.core.state.state import State
from pydrm.engine.links.frames import StateDigest
from pydrm.engine.membership.members import Members
from pydrm.errors import DrmError
from pydrm.system.log import event, get_logger
from pydrm.text.doc_pages import see

_log = get_logger("pydrm.engine.replica")

DIGEST_INTERVAL = 256
_INDEXES_KEPT = 8


class DigestComparison:
    """
    Compares digests. Sans I/O.

    Attributes:
        is_outvoted: Whether rule 1 applies.
        disputed: The last index to which rule 3 applied, or 0.
    """

    def __init__(self, me: str) -> None:
        self.is_outvoted = False
        self.disputed = 0
        self._me = me
        self._digests: dict[int, dict[str, str]] = {}  # by index, then by node

    def record(self, node: str, index: int, digest: str, voters: Collection[str]) -> str:
        """
        Record that the state of *node* had *digest* as of entry *index*.

        Returns the reason why this node must stop, or "".
        """
        if index % DIGEST_INTERVAL or (
            self._digests and index < min(self._digests) and len(self._digests) >= _INDEXES_KEPT
        ):
            return ""
        digests = self._digests.setdefault(index, {})
        digests[node] = digest
        while len(self._digests) > _INDEXES_KEPT:
            del self._digests[min(self._digests)]
        return self._verdict(index, digests, voters)

    def _verdict(self, index: int, digests: dict[str, str], voters: Collection[str]) -> str:
        mine = digests.get(self._me)
        if mine is None:
            return ""
        votes = Counter(digest for node, digest in digests.items() if node in voters)
        most, count = votes.most_common(1)[0] if votes else ("", 0)
        missing = len(voters) - votes.total()
        if 2 * count > len(voters):
            if most == mine:
                return ""
            self.is_outvoted = True
            others = ", ".join(sorted(node for node in digests if node in voters and digests[node] == most))
            return f"as of entry {index} its state differs from that of {others}"
        if 2 * (count + missing) <= len(voters):
            return f"as of entry {index} no majority of the voters has the same state"
        if len(votes) > 1:
            self.disputed = max(self.disputed, index)
        return ""


class DigestExchange:
    """Sends this node's digests, receives those of the others, and stops this node if it is wrong."""

    def __init__(
        self,
        me: str,
        state: State,
        members: Members,
        *,
        send: Callable[[StateDigest], None],
        failed: Callable[[DrmError], None],
    ) -> None:
        """
        Args:
            send: Sends a digest to all peers.
            failed: Called if this node must stop.
        """
        self._me = me
        self._state = state
        self._members = members
        self._comparison = DigestComparison(me)
        self._send = send
        self._failed = failed

    @property
    def is_outvoted(self) -> bool:
        """Whether a majority of the voters has contradicted this node."""
        return self._comparison.is_outvoted

    def applied(self, index: int) -> None:
        """Exchange digests if entry *index* is due for it. Call it after applying each entry."""
        if index % DIGEST_INTERVAL == 0:
            digest = StateDigest(index, f"{self._state.digest:032x}")
            self._send(digest)
            self.receive(self._me, digest)

    def receive(self, node: str, digest: StateDigest) -> None:
        disputed = self._comparison.disputed
        problem = self._comparison.record(node, digest.index, digest.digest, self._members.voters)
        if problem:
            advice = f"It stops; please report this, and {see('voters')}"
            self._failed(DrmError(f"node {self._me} cannot trust its state: {problem}. {advice}"))
        elif self._comparison.disputed > disputed:
            _log.error("as of entry %d the voters' states differ; %s", digest.index, see("voters"), extra=event("bug"))
