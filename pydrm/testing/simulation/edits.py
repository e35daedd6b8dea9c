"""
Deploys of releases that edit their configured resources and budgets, on nodes without `apply_on_deploy`.

These invariants replace those of `releases` about the configuration:

    continuously     No configured resource is removed. An edit applies only after most nodes have run its release.
                     A resource that the app has changed at run time keeps that change, although each release edits it.
                     Both rules apply to budgets too.
    once settled     If all nodes run the same release, its edits have been applied.
"""

from collections import defaultdict
from typing import Any

from pydrm.core.state.records.resource import Json, Resource
from pydrm.core.state.state import State
from pydrm.engine import resource_of
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation.cluster import Version
from pydrm.testing.simulation.releases import Release, SimulatedReleases

_TUNED = "tuned"
# Each release sets the connection limit of both groups to its number. The app has changed that of `_TUNED` to this.
_TUNED_CONNECTIONS = 1000
_EDITED = "edited"


class SimulatedEdits(SimulatedReleases):
    """A cluster that has formed, and in which the app has changed one configured resource and one budget."""

    def __init__(self, seed: int, **arguments: Any) -> None:
        # The nodes that have ever run each release, by its number.
        self._ran: defaultdict[Json, set[str]] = defaultdict(set)
        # The number of the release that each configured resource had at the last check.
        self._defined_by: dict[str, Json] = {}
        self._limited_by = 1
        self._is_budget_tuned = False
        super().__init__(seed, **arguments)
        self.run(3.0)
        # The `Judge` checks that an acknowledged change stays.
        self.add(Resource(_TUNED, kind="held", version="of the app"), via="a", may_be_rejected=True)
        self._send("a", "set a budget", self._tune_budget)
        self.run(0.5)

    def start(self, name: str, version: Version | None = None) -> None:
        super().start(name, version)
        self._ran[self._running[name].number].add(name)

    async def _tune_budget(self, manager: ResourceManager) -> None:
        await manager.budgets.set(_TUNED, connections=_TUNED_CONNECTIONS)
        self._is_budget_tuned = True

    def _configuration(self, release: Release) -> dict[str, Any]:
        return {
            "resources": [*release.resources(), Resource(_TUNED, kind="held", release=release.number)],
            "budgets": {group: {"connections": release.number} for group in (_EDITED, _TUNED)},
        }

    def _record_removable(self) -> None:
        """Allow no removal, so that every resource must keep its position."""

    def _check_configured(self, state: State) -> None:
        super()._check_configured(state)
        for id in self._removable.keys() & state.records:
            number = resource_of(state.records[id].definition)["release"]
            is_edited = self._defined_by.get(id, number) != number
            if is_edited and 2 * len(self._ran[number]) <= len(self.nodes):
                self._judge.object(f"release {number} was applied, although most nodes have never run it")
            self._defined_by[id] = number
        self._check_budgets(state)

    def _check_budgets(self, state: State) -> None:
        number = _connections(state, _EDITED)
        if number not in (0, self._limited_by):
            self._limited_by = number
            if 2 * len(self._ran[number]) <= len(self.nodes):
                self._judge.object(f"the budget of release {number} was applied, although most nodes have never run it")
        if self._is_budget_tuned and _connections(state, _TUNED) != _TUNED_CONNECTIONS:
            self._judge.object("a deploy has undone the change of a budget at run time")

    def _difference(self, state: State) -> str:
        numbers = {release.number for release in self._running.values()}
        if len(numbers) == 1 and _connections(state, _EDITED) not in numbers:
            return "the budget is not that of the release"
        return super()._difference(state)

    def _is_applied(self, release: Release, configured: set[Resource]) -> bool:
        return configured >= {*release.resources()}


def _connections(state: State, group: str) -> int:
    budget = state.budgets.get(group)
    return budget.connections if budget is not None else 0
