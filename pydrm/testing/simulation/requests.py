"""App and operator requests to a simulated cluster."""

from collections.abc import Callable
from typing import Any

from pydrm.core.state.records.resource import Resource
from pydrm.errors import ClusterRefused, DrmError, InvalidResource
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation.stage import Stage

__all__ = ["Requests"]


class Requests(Stage):
    """App and operator requests. They start immediately and complete as time advances."""

    def add(self, resource: Resource, *, via: str, may_be_rejected: bool = False) -> None:
        """
        Add *resource* through node *via*. It appears in `acknowledged` if the request succeeds.

        A failed request raises nothing; `trace` has its error. No request is made while *via* is down, or while the id
        is in `uncertain`.

        Args:
            may_be_rejected: Whether the scenario expects a rejection, as of an invalid resource. Otherwise `verify`
                reports it, because the scenario would pass without having run the resource.
        """
        self._request(via, resource.id, resource, lambda manager: manager.add(resource, timeout=5), may_be_rejected)

    def remove(self, id: str, *, via: str) -> None:
        """Remove the resource *id* through node *via*."""
        self.third_party.may_begin_anew(id)
        self._request(via, id, None, lambda manager: manager.remove(id, timeout=5), may_be_rejected=True)

    def pause_resource(self, id: str, *, via: str) -> None:
        """Pause the resource *id* through node *via*. `settle` resumes all paused resources."""
        self._send(via, f"pause {id}", lambda manager: manager.pause(id, timeout=5))

    def resume_resource(self, id: str, *, via: str) -> None:
        """Resume the resource *id* through node *via*."""
        self._send(via, f"resume {id}", lambda manager: manager.resume(id, timeout=5))

    def cordon(self, name: str, *, via: str, drains: bool = False) -> None:
        """Cordon or drain the node *name* through node *via*. `settle` uncordons all nodes."""
        if drains:
            self._send(via, f"drain {name}", lambda manager: manager.drain(name, timeout=5))
        else:
            self._send(via, f"cordon {name}", lambda manager: manager.cordon(name, timeout=5))

    def uncordon(self, name: str, *, via: str) -> None:
        """Uncordon the node *name* through node *via*."""
        self._send(via, f"uncordon {name}", lambda manager: manager.uncordon(name, timeout=5))

    def move(self, id: str, name: str, *, via: str) -> None:
        """Move the resource *id* to the node *name* through node *via*."""
        self._send(via, f"move {id} to {name}", lambda manager: manager.move(id, name, timeout=5))

    def change_voters(self, change: str, name: str, *, via: str) -> None:
        """Apply *change* ("add", "remove" or "replace") to the voter *name* through *via*, and trace the outcome."""
        node = self.nodes[via]

        async def request(manager: ResourceManager) -> None:
            node._voter_changes += 1
            try:
                await getattr(manager.voters, change)(name, timeout=10)
            finally:
                node._voter_changes -= 1

        self._send(via, f"{change} voter {name}", request)

    # --- internals ---------------------------------------------------------------------------------------------------

    def _reconnect(self, id: str, *, via: str) -> None:
        self._send(via, f"reconnect {id}", lambda manager: manager.reconnect(id, timeout=5))

    def _send(self, via: str, what: str, request: Callable[[ResourceManager], Any]) -> None:
        """Make a request through node *via* and trace its outcome. The judge does not check it."""
        node = self.nodes[via]
        manager = node.manager
        if manager is None or not node.host.alive:
            return
        self._record(f"{via}: {what}")

        async def ask() -> None:
            try:
                await request(manager)
            except DrmError as error:
                self._record(f"{via}: {what}: {error}")
            else:
                self._record(f"{via}: {what}: done")

        node.host.app.call_soon(lambda: node.host.app.create_task(ask()))

    def _request(
        self,
        via: str,
        id: str,
        wanted: Resource | None,
        request: Callable[[ResourceManager], Any],
        may_be_rejected: bool,
    ) -> None:
        node = self.nodes[via]
        manager = node.manager
        if manager is None or not node.host.alive or id in self.uncertain:
            return
        what = f"{via}: {'add' if wanted else 'remove'} {id}"
        self._record(what)
        # The outcome is unknown until there is a response.
        self.uncertain.add(id)
        node.asked += 1

        async def ask() -> None:
            try:
                await request(manager)
            except (InvalidResource, ClusterRefused) as error:
                self._record(f"{what}: rejected: {error}")
                if wanted is not None and isinstance(error, InvalidResource):
                    self._rejections[wanted.kind] = str(error)
                    self.uncertain.discard(id)
                if not may_be_rejected:
                    self._judge.object(f"{what} was rejected: {error}; if that is expected, pass may_be_rejected=True")
            except DrmError as error:
                self._record(f"{what}: outcome unknown: {error}")
            else:
                self._judge.answered(node, id, wanted)
            node.asked -= 1

        node.host.app.call_soon(lambda: node.host.app.create_task(ask()))
