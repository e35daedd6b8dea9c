"""Test a handler against random faults in simulated time."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation.faults import live
from pydrm.testing.simulation.host import SimHost

__all__ = ["check_handler"]


def check_handler(
    set_up: Callable[[ResourceManager, SimHost], None],
    kind: str,
    *,
    fields: Mapping[str, Any] | Callable[[int], Mapping[str, Any]] | None = None,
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
        fields: The fields that the kind requires, such as `{"url": ...}`. The resources also get `mood` and `version`,
            which change in an update. If the kind rejects those, pass a function that takes a version number and
            returns all fields.
        seeds: Each seed produces a different, reproducible simulation run.
        profile: The mix of faults: a key of `pydrm.testing.simulation.profiles.PROFILES`.
        seconds: How long faults are injected in each run, in simulated seconds.

    Raises:
        AssertionError: An invariant was violated, such as "one holder". The message includes the violation and seed.
            Also raised if no seed ran the handler.
        ConfigurationError: The profile brings its own app, so it would never call *set_up*.
    """
    why_untested = "seeds is empty"
    for seed in seeds:
        life = live(seed, nodes=nodes, profile=profile, seconds=seconds, set_up=set_up, kind=kind, fields=fields)
        if life.violations:
            problems = filter(None, [*life.violations, life.why_untested])
            raise AssertionError(f"seed {seed}: {'; '.join(problems)}")
        # One seed that ran the handler is enough: in another, only nodes without the kind may have got requests.
        if why_untested:
            why_untested = life.why_untested
    if why_untested:
        raise AssertionError(f"no seed ran the handler of {kind!r}: {why_untested}")
