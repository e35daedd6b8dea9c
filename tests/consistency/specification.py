"""
What the calls on one resource do if they run one at a time. It imports nothing from pydrm.

It follows the docstrings of `ResourceManager`, with two allowances. Both apply only while the holder of a removed
resource is still closing it. Reads show whether it is, so a history can't claim an allowance outside that window.
"""

from __future__ import annotations

from collections.abc import Iterator

from tests.consistency.history import Call, Reading

Step = tuple[Reading, Reading | bool]


def steps(state: Reading, call: Call) -> Iterator[Step]:
    """Yield each state that *call* may leave behind, with the result that it then has."""
    if state.is_closing:
        yield _while_closing(state, call)
        if call.name == "resume" and state.version is not None:
            yield state, True  # it was added again, so it exists, and isn't paused
        # The close may have ended just before the call. The former checkpoint goes with it.
        state = Reading(state.version)
    yield from _documented(state, call)


def _documented(state: Reading, call: Call) -> Iterator[Step]:
    if call.name == "read":
        yield state, state
    elif call.name == "add":
        yield state._replace(version=call.value), True
    elif state.version is None:
        yield state, False
    elif call.name == "remove":
        yield Reading(), True
        yield Reading(checkpoint=state.checkpoint, is_closing=True), True
    elif call.name == "set_checkpoint":
        yield state._replace(checkpoint=call.value), True
    else:
        yield state._replace(is_paused={"pause": True, "resume": False}[call.name]), True


def _while_closing(state: Reading, call: Call) -> Step:
    if call.name == "add":
        return state._replace(version=call.value), True
    if state.version is not None:
        if call.name == "remove":
            return state._replace(version=None), True
        return _allow_added_again_while_closing(state, call)
    if call.name == "remove":
        return _allow_repeated_remove(state)
    return state, Reading(is_closing=True) if call.name == "read" else False


def _allow_added_again_while_closing(state: Reading, call: Call) -> Step:
    """
    Allowance 1: a resource that was removed and added again has only its definition until its former holder has closed.

    `set_checkpoint` doesn't find it, and changes nothing. Nor do `pause` and `resume` on a node of 0.10.2.
    `get_checkpoint` still returns the former resource's checkpoint. The deciders would have to change, which needs a
    new protocol.
    """
    return state, state if call.name == "read" else False


def _allow_repeated_remove(state: Reading) -> Step:
    """Allowance 2: `remove` returns the id of a resource that is removed already, until its holder has closed."""
    return state, True
