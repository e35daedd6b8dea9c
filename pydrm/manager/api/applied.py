"""
`Applied`: adds and removes resources for `pydrm apply`, which has to know later which of them it has added.

    Rule 1.  A resource that the cluster lacks belongs to the source `APPLIED` from then on.
    Rule 2.  So does one that a node added from its configuration. Any other resource gets its new definition as by
             `ResourceManager.add`, and is the app's.
    Rule 3.  Only what belongs to that source is removed, and what a node added from its configuration if the source's
             field `listed` has its id. The cluster checks the owner when it applies the command, so a resource that the
             app adds at the same moment stays.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial

from pydrm.core.commands.handles import HandleRef
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import AddResources, RemoveResources
from pydrm.core.state.answers import Done, Reason
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.resource import Resource, flatten
from pydrm.core.state.state import State
from pydrm.engine import definition_of
from pydrm.errors import ClusterRefused, Unavailable
from pydrm.manager.definitions import PART_DEFINITIONS_MAX, DefinitionBuilder, checked_id, parts
from pydrm.manager.dispatch import Timeout, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import CallersProposer
from pydrm.manager.views.rows import defined_resource
from pydrm.sources.diff import kept_definition
from pydrm.sources.names import APPLIED, APPLIED_KIND, listed_in
from pydrm.system.clock import Clock

POLL_S = 0.02


class Applied:
    """The type of `ResourceManager.applied`. All methods are safe to repeat."""

    _part = "applied"

    def __init__(
        self, running: Callable[[], RunningNode], proposer: CallersProposer, builder: DefinitionBuilder, clock: Clock
    ) -> None:
        self._running = running
        self._proposer = proposer
        self._builder = builder
        self._clock = clock

    @on_node_loop
    async def add(self, *resources: Resource | Iterable[Resource], timeout: Timeout = 10) -> None:
        """
        Add *resources*, or replace their definitions.

        Raises:
            InvalidResource: A definition does not fit its kind; nothing was added.
            ClusterRefused: The source `APPLIED` cannot own resources now; the text tells the way out.
            Unavailable: No majority answered in time. Resources may still be added; repeat the call.
        """
        deadline = self._clock.now() + seconds_of(timeout)
        definitions = await self._builder.definitions(flatten(resources))
        not_owned: set[str] = set()
        for part in parts(definitions):
            done = await self._propose(partial(_add, part), deadline)
            not_owned.update(done.foreign)
        theirs = [definition for definition in definitions if definition.id in not_owned]
        if theirs:
            await self._proposer.add(theirs, deadline - self._clock.now())

    @on_node_loop
    async def remove(self, *ids: str | Resource, timeout: Timeout = 10) -> list[str]:
        """
        Remove those resources among *ids* that `pydrm apply --prune` may remove (rule 3); return their ids.

        Raises:
            ClusterRefused: As for `add`.
            Unavailable: No majority answered in time. Resources may still be removed; repeat the call.
        """
        deadline = self._clock.now() + seconds_of(timeout)
        wanted = list(dict.fromkeys(map(checked_id, ids)))
        state = self._running().engine.state
        listed = set(listed_in(defined_resource(state, APPLIED)))
        wanted = [id for id in wanted if id in listed or not _is_configured(state, id)]
        left: set[str] = set()
        for start in range(0, len(wanted), PART_DEFINITIONS_MAX):
            part = tuple(wanted[start : start + PART_DEFINITIONS_MAX])
            done = await self._propose(partial(RemoveResources, part), deadline)
            left.update(done.missing, done.foreign)
        return [id for id in wanted if id not in left]

    @on_node_loop
    async def configured(self) -> list[str]:
        """Return the ids of the resources that nodes added from their configuration, and nobody else since; sorted."""
        state = self._running().engine.state
        return await asyncio.to_thread(lambda: sorted(id for id in state.records if _is_configured(state, id)))

    async def _propose(self, command: Callable[[HandleRef], Command], deadline: float) -> Done:
        """Propose a command under the present token of the source, which may move meanwhile."""
        while True:
            source = await self._handle(deadline)
            left_s = deadline - self._clock.now()
            if source is not None:
                try:
                    return await self._proposer.propose(command(source), left_s)
                except ClusterRefused as refused:
                    if refused.reason != Reason.STALE.value:
                        raise
            if left_s <= 0:
                raise Unavailable(f"no node holds the source {APPLIED!r}, which owns what is applied")
            await self._clock.sleep(POLL_S)

    async def _handle(self, deadline: float) -> HandleRef | None:
        """Return the handle of the source, which is added if it is missing; None if no node holds it at the moment."""
        state = self._running().engine.state
        record = state.records.get(APPLIED)
        if record is None:
            source = definition_of(Resource(APPLIED, kind=APPLIED_KIND))
            await self._proposer.add([source], deadline - self._clock.now(), if_absent=True)
        elif record.definition.kind != APPLIED_KIND:
            raise ClusterRefused(
                f"{APPLIED!r} must be the source that owns what is applied, and is a resource of kind "
                f"{record.definition.kind!r}: remove it",
                reason="conflict",
            )
        elif record.parked is not None:
            raise ClusterRefused(
                f"the source {APPLIED!r}, which owns what is applied, is {record.parked.cause.value}: "
                f"`pydrm resume {APPLIED}` ends that",
                reason="not-held",
            )
        assignment = state.assignments.get((APPLIED, 0))
        holder = assignment.holder if assignment is not None else None
        return None if holder is None else HandleRef(APPLIED, 0, holder.token)


def _is_configured(state: State, id: str) -> bool:
    definition = kept_definition(state, id)
    return definition is not None and definition.configured and id != APPLIED


def _add(definitions: tuple[Definition, ...], source: HandleRef) -> AddResources:
    return AddResources(definitions, source=source)
