"""`Predecessors`: the deleted sources that one source has replaced, and its wait to inherit; see `succession`."""

from collections.abc import Iterable

from pydrm.agent.cluster import Cluster
from pydrm.core.decide.configured import kept_definition
from pydrm.core.state.records.definitions import Definition
from pydrm.sources.succession import (
    CLAIM_S,
    claimant,
    doubtful_successor,
    inheritance,
    predecessors_in,
    standing,
    with_predecessors,
    with_settled,
)
from pydrm.system.clock import Clock
from pydrm.system.threads import to_thread

POLL_S = 1.0

# More resources are searched in a thread.
SEARCH_ON_LOOP_MAX = 2000


class Predecessors:
    """
    Belongs to one run of a source.

    Attributes:
        digests: What the source saves in its checkpoint.
        awaited: The other source for whose list the inheritance waits, or "".
    """

    def __init__(self, source: str, checkpoint: object, cluster: Cluster, clock: Clock) -> None:
        self.digests = predecessors_in(checkpoint)
        self.awaited = ""
        self._source = source
        self._cluster = cluster
        self._clock = clock
        self._overdue_at: float | None = None
        # What `standing` said about the source `awaited`.
        self._standing: object = None

    @property
    def detail(self) -> str:
        """What the inheritance waits for, or ""."""
        if not self.awaited:
            return ""
        return f"the former source's other resources keep running, because the source {self.awaited!r} may list them"

    def note(self, taken: Iterable[str]) -> bool:
        """Call this before the source takes over *taken*. Return whether it must first save `digests`."""
        former = self.digests
        self.digests = with_predecessors(self._cluster.state, self._source, former, taken, self._clock.wall())
        return self.digests != former

    def settle(self) -> bool:
        """Call this after the source has inherited. Return whether it must save `digests`."""
        former = self.digests
        if not self.awaited:
            self.digests = with_settled(self._cluster.state, former)
        return self.digests != former

    async def inheritance(self) -> list[Definition]:
        """Return the resources that the source inherits now. Call this after it has applied a list."""
        if not any(self.digests.values()):
            return []
        is_small = len(self._cluster.state.records) <= SEARCH_ON_LOOP_MAX
        inherited, self.awaited = self._search() if is_small else await to_thread(self._search)
        self._standing = standing(self._cluster.state, self.awaited)
        if not self.awaited:
            self._overdue_at = None
        elif self._overdue_at is None:
            self._overdue_at = self._clock.now() + CLAIM_S
        return inherited

    async def until_unclaimed(self) -> None:
        """Return once the source `awaited` may no longer delay the inheritance, because it has changed or aged."""
        assert self._overdue_at is not None
        search_at = self._clock.now() + CLAIM_S if self._is_overdue() else self._overdue_at
        await self._clock.sleep(POLL_S)
        while self._clock.now() < search_at and standing(self._cluster.state, self.awaited) == self._standing:
            await self._clock.sleep(POLL_S)

    def _search(self) -> tuple[list[Definition], str]:
        state = self._cluster.state
        resources = inheritance(state, self.digests)
        if not resources:
            return [], ""
        others = [id for id in state.records if id != self._source]
        if other := claimant(state, others, is_overdue=self._is_overdue()):
            return [], other
        for deleted in resources:
            if other := doubtful_successor(state, deleted, others, self._clock.wall()):
                return [], other
        return [kept for ids in resources.values() for id in ids if (kept := kept_definition(state, id))], ""

    def _is_overdue(self) -> bool:
        return self._overdue_at is not None and self._clock.now() >= self._overdue_at
