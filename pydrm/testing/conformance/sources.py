"""
`check_source`: tests that every source has to pass, run with any source and the real server that has its list.

    async def test_my_source():
        await check_source(Customers, Resource("feed", kind="source.customers", poll=0.05), database)

The resources that the source brings decide, not what the source reports. The tests accept every list, however much is
missing from it, so that a source which takes a failure for an empty list is found. In a real cluster `max_shrink`
refuses such a list.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Collection, Iterable
from typing import Any, Protocol

from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.kind import Kinds
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.records.definitions import SOURCE_PREFIX
from pydrm.core.state.records.resource import Resource
from pydrm.manager.definitions import DefinitionBuilder
from pydrm.sources.registry import Sources
from pydrm.system.clock import SystemClock
from pydrm.system.log import event
from pydrm.testing.conformance.checked import Checked, Counterpart
from pydrm.testing.held import Held
from pydrm.testing.held_cluster import HeldCluster

__all__ = ["ListCounterpart", "check_source"]

logger = logging.getLogger(__name__)

# How long to wait before concluding that nothing happens. The source fetches several times meanwhile.
QUIET_S = 0.5


class ListCounterpart(Counterpart, Protocol):
    """
    The server that has the list. `is_held` must only become false in time: it tells whether a connection is still open
    there.
    """

    def ids(self) -> Collection[str]:
        """Return the ids of the entries that the list has now, at least two."""

    async def change(self) -> None:
        """Add an entry to the list, and remove one."""


async def check_source(
    plugin: Callable[[], Any] | None,
    resource: Resource,
    counterpart: ListCounterpart,
    *,
    refused: Iterable[tuple[Resource, str]] = (),
    close_timeout_s: float = 5.0,
) -> None:
    """
    Run all tests with *plugin* and the definition *resource*. *counterpart* is started and stopped meanwhile.

    Args:
        plugin: A class as `ResourceManager.source` takes it. None if the kind of *resource* is one of pydrm's own, or
            of an installed package.
        resource: A resource of the kind "source.NAME", with a short `poll`.
        refused: Resources that must be refused, each with the field that the error has to name.
        close_timeout_s: How long the source may take to close.

    Raises:
        AssertionError: A promise is broken; the message says which.
    """
    believing: dict[str, Any] = {**resource.fields, "max_shrink": 1, "allow_empty": True}
    credulous = Resource(resource.id, kind=resource.kind, **believing)

    def checked() -> _CheckedSource:
        return _CheckedSource(plugin, credulous, counterpart, close_timeout_s)

    checked().check_fields(refused)
    await counterpart.start()
    try:
        for scene in (_brings, _changes_nothing_while_it_is_away, _waits_for_it, _lets_go, _is_cut, _goes_on):
            logger.info("%s: %s", resource.kind, (scene.__doc__ or "").strip(), extra=event("check.passed"))
            played = checked()
            try:
                await scene(played)
            finally:
                await played.close()
    finally:
        await counterpart.stop()


class _CheckedSource(Checked):
    """The holds of a source in one test, with a cluster of its own."""

    counterpart: ListCounterpart

    def __init__(
        self,
        plugin: Callable[[], Any] | None,
        resource: Resource,
        counterpart: ListCounterpart,
        close_timeout_s: float,
    ) -> None:
        kinds, entries = Kinds(lambda name: None), Kinds(lambda name: _Anything())
        sources = Sources(
            kinds,
            DefinitionBuilder(entries),
            lambda: self._cluster_there(),
            clock=SystemClock(),
            random=random.Random(7),
        )
        if plugin is not None:
            sources.register(resource.kind.removeprefix(SOURCE_PREFIX), plugin)
        kind = kinds.get(resource.kind)
        assert kind is not None, f"there is no source of the kind {resource.kind!r}"
        super().__init__(kind, resource, counterpart, close_timeout_s)
        self._cluster: HeldCluster | None = None

    def hold(self) -> Held:
        if self._cluster is None:
            self._cluster = HeldCluster(self.kind, self.resource)
            self._clusters.append(self._cluster)
        return Held(self.kind, self.resource, cluster=self._cluster)

    def brought(self) -> set[str]:
        """
        The ids of the source's resources, without those that are about to go: here is no holder that would release
        them.
        """
        state = self._cluster_there().state
        owned = state.ownership.owned_by(self.resource.id)
        return {id for id in owned if state.records[id].following or state.assignments[id, 0].phase is Phase.HELD}

    async def until_brought(self, held: Held, otherwise: str) -> None:
        await self.until(
            lambda: self.brought() == {*self.counterpart.ids()},
            f"{otherwise}: the list has {sorted(self.counterpart.ids())}; it said {held.told[-3:]}",
        )

    def _cluster_there(self) -> HeldCluster:
        assert self._cluster is not None, "hold() comes first"
        return self._cluster


class _Anything:
    """The kind of all entries. They are never opened."""

    def validate(self, resource: Resource) -> None:
        """Accept every resource: the fields of an entry are checked by its own kind."""

    async def run(self, hold: Hold) -> None:
        raise AssertionError("nothing that a source brings is opened here")


async def _brings(checked: _CheckedSource) -> None:
    """The entries of the list are there as resources, and go when the list no longer has them."""
    held = checked.hold()
    await checked.until_brought(held, "not all of the list is brought, or more than that")
    await checked.counterpart.change()
    await checked.until_brought(held, "the list has changed, and that is not brought")
    assert held.is_open, f"it has brought the list, and does not say that it is open; it said {held.told[-3:]}"
    await held.release(checked.close_timeout_s)


async def _changes_nothing_while_it_is_away(checked: _CheckedSource) -> None:
    """While the list cannot be fetched, the source reports why, and no resource is removed."""
    held = checked.hold()
    await checked.until_brought(held, "not all of the list is brought")
    before = checked.brought()
    await checked.counterpart.stop()
    await checked.until(
        lambda: not held.is_open or checked.brought() != before,
        "the counterpart is away, and it still says that it is open",
    )
    await asyncio.sleep(QUIET_S)
    gone = before - checked.brought()
    assert not gone, f"the counterpart is away, and what came from it is removed: {sorted(gone)}"
    assert all(detail for condition, detail in held.told if condition is Condition.RETRYING), "it does not say why"
    await checked.counterpart.start()
    await checked.until(lambda: held.is_open, f"the counterpart is back, and it is not open; it said {held.told[-3:]}")
    await checked.until_brought(held, "the counterpart is back, and its list is not brought")
    await held.release(checked.close_timeout_s)


async def _waits_for_it(checked: _CheckedSource) -> None:
    """If the counterpart does not run at the beginning, the source tries again, and brings the list later."""
    await checked.counterpart.stop()
    held = checked.hold()
    await checked.until(
        lambda: Condition.RETRYING in held.conditions, "the counterpart is away, and it does not say so"
    )
    assert not checked.brought(), "the counterpart is away, and something is brought"
    await checked.counterpart.start()
    await checked.until_brought(held, "the counterpart is there, and its list is not brought")
    await held.release(checked.close_timeout_s)


async def _lets_go(checked: _CheckedSource) -> None:
    """When the source is released, it ends in time and leaves nothing open, and its resources stay."""
    held = checked.hold()
    await checked.until_brought(held, "not all of the list is brought")
    before = checked.brought()
    began = asyncio.get_running_loop().time()
    await held.release(checked.close_timeout_s)
    took_s = asyncio.get_running_loop().time() - began
    assert held.task.done(), "it does not end when it is told to"
    assert took_s < checked.close_timeout_s, f"it took {took_s:.1f} s to be torn down, and was cut off"
    await checked.until_gone("it was released, and something of it is still open")
    assert checked.brought() == before, "it was released, and what it brought has changed"


async def _is_cut(checked: _CheckedSource) -> None:
    """When the lease is over, the source has nothing open any more and changes nothing."""
    held = checked.hold()
    await checked.until_brought(held, "not all of the list is brought")
    before = checked.brought()
    await held.end_lease()
    await checked.until_gone("the lease is over, and something of it is still open")
    await checked.counterpart.change()
    await asyncio.sleep(QUIET_S)
    assert checked.brought() == before, "the lease is over, and it still changes what it brought"


async def _goes_on(checked: _CheckedSource) -> None:
    """The next holder brings the changes that were made meanwhile."""
    former = checked.hold()
    await checked.until_brought(former, "not all of the list is brought")
    await former.release(checked.close_timeout_s)
    await checked.counterpart.change()
    following = checked.hold()
    await checked.until_brought(following, "held again, it does not bring what has changed meanwhile")
    await following.release(checked.close_timeout_s)
