"""Fault injection for the network and the third party."""

from collections.abc import Sequence

from pydrm.testing.simulation.stage import Stage

__all__ = ["Surroundings"]


class Surroundings(Stage):
    """Network and third-party faults. They take effect immediately; time advances only in `run` and `settle`."""

    # --- the network -------------------------------------------------------------------------------------------------

    def partition(self, *groups: Sequence[str]) -> None:
        """
        Partition the network into *groups*. A node in two groups can reach both, and a node in none is alone.

        To isolate a of three nodes, use `partition(["b", "c"])`. `partition(["a"])` also separates b from c, so that
        nobody takes over.
        """
        self._record("partition " + " | ".join("".join(group) for group in groups))
        for one in self.nodes:
            for other in self.nodes:
                if one != other and not any(one in group and other in group for group in groups):
                    self.network.cut(one, other)

    def cut(self, source: str, target: str) -> None:
        """Cut one direction of a link. Data sent during the cut arrives in one burst when the link heals."""
        self._check_link(source, target)
        self._record(f"cut {source} -> {target}")
        self.network.cut(source, target)

    def join(self, source: str, target: str) -> None:
        """Restore one direction of a link."""
        self._record(f"join {source} -> {target}")
        self.network.heal(source, target)

    def slow(self, source: str, target: str, latency_s: float) -> None:
        """Set the latency of one direction."""
        self._check_link(source, target)
        self._record(f"slow {source} -> {target}: {latency_s:.3f} s")
        self.network.slow(source, target, latency_s)

    def reset(self, one: str, other: str) -> None:
        """Break every connection between two nodes."""
        self._check_link(one, other)
        self._record(f"reset {one} - {other}")
        self.network.reset(one, other)
        self.kernels.reset(one, other)

    def heal(self) -> None:
        """Restore all links and their default latency."""
        self._record("heal")
        for one in self.nodes:
            for other in self.nodes:
                if one != other:
                    self.network.slow(one, other, 0.0)
                    self.network.heal(one, other)

    def cut_outbound(self, name: str, *, drops: bool = False) -> None:
        """Block *name*'s traffic to anything but its peers. Packets are rejected, or dropped if *drops* is set."""
        self._record(f"{name}'s outbound packets are {'dropped' if drops else 'rejected'}")
        self.third_party.cut(self.nodes[name].host, drops=drops)

    def restore_outbound(self, name: str) -> None:
        """Undo `cut_outbound`, if it is in effect."""
        if self.third_party.cut_off.pop(name, None) is not None:
            self._record(f"{name}'s outbound network recovers")

    def _check_link(self, *ends: str) -> None:
        for name in ends:
            if name not in self._addresses:
                self._warn_of_no_effect(f"there is no node {name!r}; the nodes are {', '.join(self.nodes)}")

    # --- the third party ---------------------------------------------------------------------------------------------

    def third_party_refuses(self) -> None:
        """Make `connect` raise `ConnectionRefusedError` until `third_party_works`. Open connections stay open."""
        self._record("the third party refuses connections")
        self.third_party.refuses = True

    def third_party_stalls(self) -> None:
        """Stall all requests until `third_party_works` is called. Even abandoned requests then get a response."""
        self._record("the third party stalls")
        self.third_party.stalls = True

    def third_party_answers_late(self, seconds: float) -> None:
        """Delay each response by up to *seconds*. The third party responds even if the client has given up."""
        self._record(f"the third party is up to {seconds:.3f} s late")
        self.third_party.late_s = seconds

    def third_party_works(self) -> None:
        """Stop refusing, stalling and responding late."""
        self._record("the third party recovers")
        self.third_party.refuses = self.third_party.stalls = False
        self.third_party.late_s = 0.0
