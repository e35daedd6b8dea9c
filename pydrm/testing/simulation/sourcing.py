"""`Sourcing`: a source of resources, the list that it reads, and the app's changes to the same resources."""

from __future__ import annotations

from pydrm.core.state.records.resource import Resource
from pydrm.testing.simulation.requests import Requests
from pydrm.testing.simulation.stage import SOURCE

__all__ = ["Sourcing"]


class Sourcing(Requests):
    """Each method takes effect at once. Time passes only in `SimulatedCluster.run` and `settle`."""

    @staticmethod
    def source(*, poll: float = 0.3) -> Resource:
        """Return a source that reads `listing`. Its entries are of the kind "held"."""
        return Resource(SOURCE, kind="source.listed", poll=poll, max_retry=5, defaults={"kind": "held"})

    def take_from_list(self, id: str, *, via: str) -> None:
        """Have *via* add a resource that is in the list. From then on it belongs to the app."""
        self.add(Resource(id, kind="held", version="of the app"), via=via)

    def remove_from_under_list(self, id: str, *, via: str) -> None:
        """Have *via* remove a resource that is in the list. It comes back with the next fetch."""
        self._list_judge.removed.add(id)
        self.third_party.may_begin_anew(id)
        self._tell(via, f"remove {id}", lambda manager: manager.remove(id, timeout=5))

    # --- the list ----------------------------------------------------------------------------------------------------

    def change_list(self) -> None:
        """Add, change or remove one entry of the list."""
        id, there = self.listing.change()
        if not there:
            self.third_party.may_begin_anew(id)

    def list_is_down(self) -> None:
        self._note("the list is down")
        self.listing.down = True

    def list_lies(self, how: str) -> None:
        """Have the list answer wrongly; *how* is one of `LIES`."""
        self._note(f"the list is {how}")
        self.listing.lies = how

    def list_is_late(self, seconds: float) -> None:
        """Delay the answers of the list by up to *seconds*. The list may change meanwhile."""
        self._note(f"the list is up to {seconds:.3f} s late")
        self.listing.late_s = seconds

    def list_works(self) -> None:
        self._note("the list works")
        self.listing.works()
