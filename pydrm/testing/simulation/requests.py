"""`Requests`: what apps and operators ask the cluster for."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pydrm.core.state.records.resource import Resource
from pydrm.errors import DrmError
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation.stage import Stage

__all__ = ["Requests"]


class Requests(Stage):
    """Each request is made at once. It is answered while time passes."""

    def add(self, resource: Resource, *, via: str) -> None:
        """Have *via* add *resource*. Whether that was acknowledged shows in `acknowledged`."""
        self._request(via, resource.id, resource, lambda manager: manager.add(resource, timeout=5))

    def remove(self, id: str, *, via: str) -> None:
        """Have *via* remove the resource *id*."""
        self.third_party.may_begin_anew(id)
        self._request(via, id, None, lambda manager: manager.remove(id, timeout=5))

    def pause_resource(self, id: str, *, via: str) -> None:
        """Have *via* pause the resource *id*. `settle` resumes all paused resources."""
        self._tell(via, f"pause {id}", lambda manager: manager.pause(id, timeout=5))

    def resume_resource(self, id: str, *, via: str) -> None:
        """Have *via* resume the resource *id*."""
        self._tell(via, f"resume {id}", lambda manager: manager.resume(id, timeout=5))

    def cordon(self, name: str, *, via: str, drains: bool = False) -> None:
        """Have *via* cordon the node *name*, or drain it. `settle` ends all cordons."""
        if drains:
            self._tell(via, f"drain {name}", lambda manager: manager.drain(name, timeout=5))
        else:
            self._tell(via, f"cordon {name}", lambda manager: manager.cordon(name, timeout=5))

    def uncordon(self, name: str, *, via: str) -> None:
        """Have *via* end the cordon of the node *name*."""
        self._tell(via, f"uncordon {name}", lambda manager: manager.uncordon(name, timeout=5))

    def move(self, id: str, name: str, *, via: str) -> None:
        """Have *via* move the resource *id* to the node *name*."""
        self._tell(via, f"move {id} to {name}", lambda manager: manager.move(id, name, timeout=5))

    def change_voters(self, change: str, name: str, *, via: str) -> None:
        """Have *via* "add", "remove" or "replace" the voter *name*. The outcome is in the trace."""
        node = self.nodes[via]

        async def request(manager: ResourceManager) -> None:
            node._voter_changes += 1
            try:
                await getattr(manager.voters, change)(name, timeout=10)
            finally:
                node._voter_changes -= 1

        self._tell(via, f"{change} voter {name}", request)

    # --- how ---------------------------------------------------------------------------------------------------------

    def _tell(self, via: str, what: str, request: Callable[[ResourceManager], Any]) -> None:
        """Have *via* make a request that the judge does not check. The outcome is in the trace."""
        node = self.nodes[via]
        manager = node.manager
        if manager is None or not node.host.alive:
            return
        self._note(f"{via}: {what}")

        async def ask() -> None:
            try:
                await request(manager)
            except DrmError as error:
                self._note(f"{via}: {what}: {error}")
            else:
                self._note(f"{via}: {what}: done")

        node.host.app.call_soon(lambda: node.host.app.create_task(ask()))

    def _request(self, via: str, id: str, wanted: Resource | None, request: Callable[[ResourceManager], Any]) -> None:
        node = self.nodes[via]
        manager = node.manager
        if manager is None or not node.host.alive or id in self.uncertain:
            return
        self._note(f"{via} is asked to {'add' if wanted else 'remove'} {id}")
        # Until there is an answer, the outcome is unknown.
        self.uncertain.add(id)
        node.asked += 1

        async def ask() -> None:
            try:
                await request(manager)
            except DrmError as error:
                self._note(f"{via} does not know about {id}: {error}")
            else:
                self._judge.answered(node, id, wanted)
            node.asked -= 1

        node.host.app.call_soon(lambda: node.host.app.create_task(ask()))
