"""`unkept_wishes`: which resources that are to be apart are together, and whose capacity does not count."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from pydrm.core.decide.placement.candidates import accepts
from pydrm.core.decide.placement.rebalance_delay import waits
from pydrm.core.decide.protocol import in_force
from pydrm.core.state.records.traits import CAPACITY_ONE
from pydrm.core.state.state import State

_NAMED = 3

# Loads are whole numbers, and resources may weigh more than 1. So a share is met to about this part of it.
_MISSED = 0.25


def unkept_wishes(state: State) -> str:
    """Return what `apart` and `capacity` ask for and the cluster cannot do now, in words; "" if there is nothing."""
    if not in_force(state.settings, 2):
        return ""
    nodes = [name for name, node in sorted(dict(state.nodes).items()) if accepts(node)]
    return "; ".join([*_together(state, nodes), *_out_of_proportion(state, nodes)])


def _together(state: State, nodes: list[str]) -> Iterator[str]:
    zones = state.traits.zones
    found = []
    for apart, counts in sorted(dict(state.index.companions.counts).items()):
        places: Counter[str] = Counter()
        for node, count in dict(counts).items():
            places[zones.get(node, node)] += count if node in nodes else 0
        if crowded := [f"{count} on {place}" for place, count in sorted(places.items()) if count > 1]:
            found.append(f"{apart} ({', '.join(crowded)})")
    if found:
        more = f" and {len(found) - _NAMED} more" if len(found) > _NAMED else ""
        yield f"resources that are to be apart are together: {', '.join(found[:_NAMED])}{more}"


def _out_of_proportion(state: State, nodes: list[str]) -> Iterator[str]:
    if not state.traits.capacities_differ or state.index.moving or waits(state):
        return
    said = {name: state.traits.get(name) for name in nodes}
    capacities = {name: traits.capacity if traits is not None else CAPACITY_ONE for name, traits in said.items()}
    loads = {name: state.index.load.get(name, 0) for name in nodes}
    for name in nodes:
        share = sum(loads.values()) * capacities[name] / sum(capacities.values())
        if share - loads[name] > max(2.0, _MISSED * share):
            yield f"{name} has a load of {loads[name]}, and capacity for {share:.0f}: it lacks what the rest needs"
