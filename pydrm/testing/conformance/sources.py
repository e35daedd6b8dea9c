"""
Conformance tests that every source must pass, run against the real server that provides its list.

    async def test_my_source():
        await check_source(customers, database)

The result is based on the resources that the source creates, not on what it reports. The tests disable the
mass-deletion guard, to catch a source that mistakes a failure for an empty list. In a real cluster, `max_shrink`
rejects such a list.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Protocol, overload

from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.handles.interface.kind import Kinds
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.records.definitions import SOURCE_PREFIX
from pydrm.core.state.records.resource import Resource
from pydrm.kinds.functions import Function, Functions
from pydrm.manager.definitions import DefinitionBuilder
from pydrm.sources.function import SourceFunction
from pydrm.sources.registry import Sources, is_function
from pydrm.system.clock import SystemClock
from pydrm.system.log import event
from pydrm.testing.conformance.checked import Checked, Counterpart
from pydrm.testing.held.cluster import HeldCluster
from pydrm.testing.held.handle import Held

__all__ = ["ListCounterpart", "check_source"]

logger = logging.getLogger(__name__)

# How long to wait before concluding that nothing happens. The source fetches several times in this period.
QUIET_S = 0.5

# The definition under which a function is tested. Whether it may use secrets is the app's choice.
_OF_FUNCTION = Resource("checked", kind=f"{SOURCE_PREFIX}checked", poll=0.05, allow_secrets=True)


class ListCounterpart(Counterpart, Protocol):
    """
    The server that provides the list.

    `is_held` returns whether a connection to the server is open. The tests only require that it becomes false in time.
    """

    def ids(self) -> Collection[str]:
        """Return the ids of the entries currently in the list. There must be at least two."""

    async def change(self) -> None:
        """Add an entry to the list, and remove one."""


@overload
async def check_source(
    function: SourceFunction, counterpart: ListCounterpart, /, *, close_timeout_s: float = ...
) -> None: ...
@overload
async def check_source(
    plugin: Callable[[], Any] | None,
    resource: Resource,
    counterpart: ListCounterpart,
    *,
    refused: Iterable[tuple[Resource, str]] = ...,
    close_timeout_s: float = ...,
) -> None: ...
async def check_source(
    plugin: Callable[[], Any] | None,
    resource: Resource | ListCounterpart,
    counterpart: ListCounterpart | None = None,
    *,
    refused: Iterable[tuple[Resource, str]] = (),
    close_timeout_s: float = 5.0,
) -> None:
    """
    Run all tests on a source's function: `check_source(function, counterpart)`. They start and stop *counterpart*.

    A class also needs its definition: `check_source(plugin, resource, counterpart)`.

    Args:
        plugin: A class that `ResourceManager.source` accepts, or None if the kind of *resource* is built in or comes
            from an installed package.
        resource: A resource of the kind "source.NAME", with a short `poll`.
        refused: Resources that must be rejected, each with the field that the error must name.
        close_timeout_s: How long the source may take to close.

    Raises:
        AssertionError: A test failed; the message describes the failure.
        TypeError: A class lacks its definition, or *counterpart* is missing.
    """
    if is_function(plugin) and counterpart is None and not isinstance(resource, Resource):
        counterpart = resource
        resource = _OF_FUNCTION
    if not isinstance(resource, Resource) or counterpart is None:
        raise TypeError("check_source takes a function and its counterpart, or a class, a Resource and the counterpart")
    fields: dict[str, Any] = {**resource.fields, "max_shrink": 1, "allow_empty": True}
    unguarded = Resource(resource.id, kind=resource.kind, **fields)

    def checked() -> _CheckedSource:
        return _CheckedSource(plugin, unguarded, counterpart, close_timeout_s)

    checked().check_fields(refused)
    await counterpart.start()
    try:
        for scenario in (
            _follows_the_list,
            _keeps_resources_during_outage,
            _retries_at_start,
            _closes_on_release,
            _closes_on_expiry,
            _next_holder_catches_up,
        ):
            logger.info("%s: %s", resource.kind, (scenario.__doc__ or "").strip(), extra=event("check.passed"))
            source = checked()
            try:
                await scenario(source)
            finally:
                await source.close()
    finally:
        await counterpart.stop()


class _CheckedSource(Checked):
    """Holds a source for one test, in its own cluster."""

    counterpart: ListCounterpart

    def __init__(
        self,
        plugin: Callable[[], Any] | None,
        resource: Resource,
        counterpart: ListCounterpart,
        close_timeout_s: float,
    ) -> None:
        kinds, entries = Kinds(lambda name: None), Kinds(lambda name: _AnyKind())
        builder = DefinitionBuilder(entries)
        builder.functions = _AnyFunctions()
        sources = Sources(
            kinds,
            builder,
            lambda: self._require_cluster(),
            clock=SystemClock(),
            random=random.Random(7),
        )
        name = resource.kind.removeprefix(SOURCE_PREFIX)
        if plugin is not None and is_function(plugin):
            sources.register_function(name, plugin, {})
        elif plugin is not None:
            sources.register(name, plugin)
        kind = kinds.get(resource.kind)
        assert kind is not None, f"there is no source of the kind {resource.kind!r}"
        super().__init__(kind, resource, counterpart, close_timeout_s)
        self._cluster: HeldCluster | None = None

    def hold(self) -> Held:
        if self._cluster is None:
            self._cluster = HeldCluster(self.kind, self.resource)
            self._clusters.append(self._cluster)
        return Held(self.kind, self.resource, cluster=self._cluster)

    def owned_ids(self) -> set[str]:
        """Return the ids of the source's resources, except those being removed: no holder here would release them."""
        state = self._require_cluster().state
        owned = state.ownership.owned_by(self.resource.id)
        return {id for id in owned if state.records[id].following or state.assignments[id, 0].phase is Phase.HELD}

    async def until_synced(self, held: Held, otherwise: str) -> None:
        await self.until(
            lambda: self.owned_ids() == {*self.counterpart.ids()},
            f"{otherwise}: the list has {sorted(self.counterpart.ids())}; reported states: {held.told[-3:]}",
        )

    def _require_cluster(self) -> HeldCluster:
        assert self._cluster is not None, "hold() must be called first"
        return self._cluster


class _AnyKind:
    """Stand-in kind for all list entries, which are never opened."""

    def validate(self, resource: Resource) -> None:
        """Accept every resource: the fields of an entry are checked by its own kind."""

    async def run(self, hold: Hold) -> None:
        raise AssertionError("a source's resources must not be opened in these tests")


class _AnyFunctions(Functions):
    """Accepts the callbacks and hooks of all list entries, which are registered with the application's manager."""

    def check(self, id: str, fields: Mapping[str, object], functions: Mapping[str, Function]) -> None:
        pass


async def _follows_the_list(checked: _CheckedSource) -> None:
    """List entries become resources, which are removed when their entries leave the list."""
    held = checked.hold()
    await checked.until_synced(held, "the resources do not match the list")
    await checked.counterpart.change()
    await checked.until_synced(held, "a change to the list was not applied")
    assert held.is_open, f"the source applied the list, but is not reported open; reported states: {held.told[-3:]}"
    await held.release(checked.close_timeout_s)


async def _keeps_resources_during_outage(checked: _CheckedSource) -> None:
    """While the list cannot be fetched, the source reports why, and no resource is removed."""
    held = checked.hold()
    await checked.until_synced(held, "the resources do not match the list")
    before = checked.owned_ids()
    await checked.counterpart.stop()
    await checked.until(
        lambda: not held.is_open or checked.owned_ids() != before,
        "the server is down, but the source is still reported open",
    )
    await asyncio.sleep(QUIET_S)
    gone = before - checked.owned_ids()
    assert not gone, f"resources were removed while the server was down: {sorted(gone)}"
    assert all(detail for state, detail in held.told if state is Condition.RETRYING), "a failure has no reason"
    await checked.counterpart.start()
    await checked.until(lambda: held.is_open, f"the source did not reopen; reported states: {held.told[-3:]}")
    await checked.until_synced(held, "the server is back, but its list was not applied")
    await held.release(checked.close_timeout_s)


async def _retries_at_start(checked: _CheckedSource) -> None:
    """If the server is down at first, the source retries and applies the list once the server is up."""
    await checked.counterpart.stop()
    held = checked.hold()
    await checked.until(
        lambda: Condition.RETRYING in held.conditions, "the server is down, but no failure was reported"
    )
    assert not checked.owned_ids(), "resources were added while the server was down"
    await checked.counterpart.start()
    await checked.until_synced(held, "the server is up, but its list was not applied")
    await held.release(checked.close_timeout_s)


async def _closes_on_release(checked: _CheckedSource) -> None:
    """When the source is released, it exits in time, leaves nothing open, and keeps its resources."""
    held = checked.hold()
    await checked.until_synced(held, "the resources do not match the list")
    before = checked.owned_ids()
    began = asyncio.get_running_loop().time()
    await held.release(checked.close_timeout_s)
    took_s = asyncio.get_running_loop().time() - began
    assert held.task.done(), "the source did not exit when it was released"
    assert took_s < checked.close_timeout_s, f"the source took {took_s:.1f} s to close and was force-closed"
    await checked.until_gone("the source was released, but still has an open connection")
    assert checked.owned_ids() == before, "the source's resources changed when it was released"


async def _closes_on_expiry(checked: _CheckedSource) -> None:
    """When the lease expires, the source leaves nothing open and makes no more changes."""
    held = checked.hold()
    await checked.until_synced(held, "the resources do not match the list")
    before = checked.owned_ids()
    await held.end_lease()
    await checked.until_gone("the lease expired, but the source still has an open connection")
    await checked.counterpart.change()
    await asyncio.sleep(QUIET_S)
    assert checked.owned_ids() == before, "the source changed its resources after the lease had expired"


async def _next_holder_catches_up(checked: _CheckedSource) -> None:
    """The next holder applies the changes made while the source had no holder."""
    former = checked.hold()
    await checked.until_synced(former, "the resources do not match the list")
    await former.release(checked.close_timeout_s)
    await checked.counterpart.change()
    following = checked.hold()
    await checked.until_synced(following, "the next holder did not apply a change made during the handover")
    await following.release(checked.close_timeout_s)
