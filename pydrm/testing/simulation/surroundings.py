"""`Surroundings`: faults of the network and of the third party."""

from __future__ import annotations

from collections.abc import Sequence

from pydrm.testing.simulation.stage import Stage

__all__ = ["Surroundings"]


class Surroundings(Stage):
    """Each method takes effect at once. Time passes only in `SimulatedCluster.run` and `settle`."""

    # --- the network -------------------------------------------------------------------------------------------------

    def partition(self, *groups: Sequence[str]) -> None:
        """Let only nodes of the same group reach each other. A node that is in two groups reaches both."""
        self._note("partition " + " | ".join("".join(group) for group in groups))
        for one in self.nodes:
            for other in self.nodes:
                if one != other and not any(one in group and other in group for group in groups):
                    self.network.cut(one, other)

    def cut(self, source: str, target: str) -> None:
        """Cut one direction. What is sent meanwhile arrives in one burst when the cut ends."""
        self._note(f"cut {source} -> {target}")
        self.network.cut(source, target)

    def join(self, source: str, target: str) -> None:
        """End a cut in one direction."""
        self._note(f"join {source} -> {target}")
        self.network.heal(source, target)

    def slow(self, source: str, target: str, latency_s: float) -> None:
        """Set the latency of one direction."""
        self._note(f"slow {source} -> {target}: {latency_s:.3f} s")
        self.network.slow(source, target, latency_s)

    def reset(self, one: str, other: str) -> None:
        """Break every connection between two nodes."""
        self._note(f"reset {one} - {other}")
        self.network.reset(one, other)

    def heal(self) -> None:
        """End all cuts, and set the usual latency everywhere."""
        self._note("heal")
        for one in self.nodes:
            for other in self.nodes:
                if one != other:
                    self.network.slow(one, other, 0.0)
                    self.network.heal(one, other)

    def cut_outbound(self, name: str, *, drops: bool = False) -> None:
        """Let *name* reach its peers only. Other packets are rejected, or dropped so that each attempt times out."""
        self._note(f"{name}'s outbound packets are {'dropped' if drops else 'rejected'}")
        self.third_party.cut(self.nodes[name].host, drops=drops)

    def restore_outbound(self, name: str) -> None:
        """End `cut_outbound`, if it is in effect."""
        if self.third_party.cut_off.pop(name, None) is not None:
            self._note(f"{name}'s outbound network works")

    # --- the third party ---------------------------------------------------------------------------------------------

    def third_party_refuses(self) -> None:
        self._note("the third party refuses")
        self.third_party.refuses = True

    def third_party_stalls(self) -> None:
        """
        Have the third party answer no request until it works again. Then it answers all of them, also those given up.
        """
        self._note("the third party stalls")
        self.third_party.stalls = True

    def third_party_answers_late(self, seconds: float) -> None:
        """Delay each answer by up to *seconds*. The third party answers also if the client has given up."""
        self._note(f"the third party is up to {seconds:.3f} s late")
        self.third_party.late_s = seconds

    def third_party_works(self) -> None:
        self._note("the third party works")
        self.third_party.refuses = self.third_party.stalls = False
        self.third_party.late_s = 0.0
