"""Test a handler against random faults in simulated time."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation.faults import live
from pydrm.testing.simulation.host import SimHost

__all__ = ["check_handler"]


def check_handler(
    set_up: Callable[[ResourceManager, SimHost], None],
    kind: str,
    *,
    seeds: Iterable[int] = range(10),
    nodes: int = 3,
    profile: str = "everything",
    seconds: float = 30.0,
) -> None:
    """
    Simulate a cluster that holds resources of *kind* while nodes are killed, frozen and partitioned.

    Each seed takes a few seconds.

    Args:
        set_up: Registers the handler on a node's manager each time the node's process starts. The handler connects to
            the simulated third party with `host.connection(hold)`.
        seeds: Each seed produces a different, reproducible simulation run.
        profile: The mix of faults: a key of `pydrm.testing.simulation.profiles.PROFILES`.
        seconds: How long faults are injected in each run, in simulated seconds.

    Raises:
        AssertionError: An invariant was violated, such as "one holder". The message includes the violation and seed.
    """
    for seed in seeds:
        life = live(seed, nodes=nodes, profile=profile, seconds=seconds, set_up=set_up, kind=kind)
        assert not life.violations, f"seed {seed}: {'; '.join(life.violations)}"
