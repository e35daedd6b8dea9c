"""
Visits every world that `model` can reach, breadth first, and checks each.

    Rule 1.  At most one handle is connected, or two with `overlap`.
    Rule 2.  Without `overlap`, no handle is connected under a lower token than one that has connected before.
    Rule 3.  At rest, a removed or paused resource is closed. Any other is held and connected once, if a node is left.
    Rule 4.  At rest, the holder has the highest token that has connected, with one known exception; see below.

Every state also passes `core.invariants`, and stale commands have no effect. Rules 3 and 4 apply only at rest, so steps
that repeat for ever would go unnoticed.

The known exception: with `overlap`, the target of a move may connect and then die or stop. The move is aborted, and the
holder keeps its lower token. A new token would need the gap that `overlap` exists to prevent; see decision 0025.
"""

from collections import deque
from typing import NamedTuple

from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.nodes import NodeState
from tests.scenarios.consistency.model import CONNECTED, Bounds, Model, World
from tests.scenarios.consistency.state_graph import KEY, RESOURCE, Violation


class Explored(NamedTuple):
    """
    Attributes:
        violation: The first broken rule and the fewest steps that lead to it, or "". The search ends there.
        lower_token_steps: The fewest steps that lead to the known exception, if any do.
    """

    world_count: int
    violation: str
    lower_token_steps: list[str]


def explore(bounds: Bounds) -> Explored:
    model = Model(bounds)
    came_from: dict[World, World | None] = {model.first: None}
    queue, lower_token_steps = deque(came_from), []
    while queue:
        world = queue.popleft()
        try:
            _check_connected(world, bounds.overlap)
            progress = list(model.progress(world))
            if not progress:
                _check_at_rest(model, world)
                if _keeps_lower_token(world) and not lower_token_steps:
                    lower_token_steps = _steps_to(world, model, came_from)
            for _, after in (*progress, *model.disturbances(world)):
                if after not in came_from:
                    came_from[after] = world
                    queue.append(after)
        except Violation as violation:
            described = "\n  ".join([f"{violation}, after:", *_steps_to(world, model, came_from)])
            return Explored(len(came_from), described, lower_token_steps)
    return Explored(len(came_from), "", lower_token_steps)


def _connected(world: World) -> list[int]:
    return [token for process in world.processes for token, stage in process.handles if stage in CONNECTED]


def _keeps_lower_token(world: World) -> bool:
    return any(token < world.newest_token for token in _connected(world))


def _check_connected(world: World, overlap: bool) -> None:
    connected = _connected(world)
    if len(connected) > (2 if overlap else 1):
        raise Violation(f"tokens {connected} are connected at once")
    if not overlap and _keeps_lower_token(world):
        raise Violation(f"token {connected[0]} is connected after {world.newest_token}")


def _check_at_rest(model: Model, world: World) -> None:
    state, connected = model.graph.states[world.state], _connected(world)
    record = state.records.get(RESOURCE)
    if record is None or record.suspension is not None:
        if connected:
            raise Violation("a removed or paused resource stays connected")
    elif any(node.state is NodeState.ALIVE for node in state.nodes.values()):
        phase = state.assignments[KEY].phase
        if phase is not Phase.HELD or len(connected) != 1:
            raise Violation(f"the resource is stuck in phase {phase.name} with tokens {connected} connected")
    is_known_exception = world.newest_token in world.aborted_tokens
    if _keeps_lower_token(world) and not is_known_exception:
        raise Violation(f"token {min(connected)} stays connected after {world.newest_token}, without an aborted move")


def _steps_to(world: World, model: Model, came_from: dict[World, World | None]) -> list[str]:
    steps = []
    while (before := came_from[world]) is not None:
        possible = (*model.progress(before), *model.disturbances(before))
        steps.append(next(str(step) for step, after in possible if after == world))
        world = before
    return steps[::-1]
