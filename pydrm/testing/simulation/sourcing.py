"""A simulated source, the list that it reads, and the app's changes to the same resources."""

from pydrm.core.state.records.resource import Resource
from pydrm.testing.simulation.listing import LIES
from pydrm.testing.simulation.requests import Requests
from pydrm.testing.simulation.stage import SOURCE

__all__ = ["Sourcing"]


class Sourcing(Requests):
    """List changes and faults. They take effect immediately; time advances only in `run` and `settle`."""

    @staticmethod
    def source(*, poll: float = 0.3) -> Resource:
        """Return a source that reads `listing`. Its entries are of the kind "held"."""
        return Resource(SOURCE, kind="source.listed", poll=poll, max_retry=5, defaults={"kind": "held"})

    def take_from_list(self, id: str, *, via: str) -> None:
        """Add a listed resource through node *via*, which makes the app its owner."""
        self.add(Resource(id, kind="held", version="of the app"), via=via)

    def remove_from_under_list(self, id: str, *, via: str) -> None:
        """Remove a listed resource through node *via*. The next fetch restores it."""
        self._list_judge.removed.add(id)
        self.third_party.may_begin_anew(id)
        self._send(via, f"remove {id}", lambda manager: manager.remove(id, timeout=5))

    # --- the list ----------------------------------------------------------------------------------------------------

    def change_list(self) -> None:
        """Add, change or remove one entry of the list."""
        id, there = self.listing.change()
        if not there:
            self.third_party.may_begin_anew(id)

    def list_is_down(self) -> None:
        self._record("the list is down")
        self.listing.down = True

    def list_lies(self, how: str) -> None:
        """Make the list return faulty responses; *how* is one of `LIES`."""
        if how and how not in LIES:
            self._warn_of_no_effect(f"{how!r} is not one of {', '.join(LIES)}")
        self._record(f"the list is {how}")
        self.listing.lies = how

    def list_is_late(self, seconds: float) -> None:
        """Delay the list's responses by up to *seconds*. The list may change in the meantime."""
        self._record(f"the list is up to {seconds:.3f} s late")
        self.listing.late_s = seconds

    def list_works(self) -> None:
        self._record("the list recovers")
        self.listing.works()
