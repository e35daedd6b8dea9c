"""
What the calls on one resource do if they run one at a time. It imports nothing from pydrm.

It follows the docstrings of `ResourceManager`, with two allowances. Both apply only while the holder of a removed
resource is still closing it. Reads show whether it is, so a history can't claim an allowance outside that window.
"""

from collections.abc import Iterator

from tests.scenarios.consistency.history import Call, Reading

Step = tuple[Reading, Reading | bool]


def steps(state: Reading, call: Call) -> Iterator[Step]:
    """Yield each state that *call* may leave behind, with the result that it then has."""
    if state.is_closing:
        yield from _while_closing(state, call)
        # The close may have ended just before the call.
        state = state._replace(is_closing=False)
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
        yield Reading(is_closing=True), True
    elif call.name == "set_checkpoint":
        yield state._replace(checkpoint=call.value), True
    else:
        yield state._replace(is_paused={"pause": True, "resume": False}[call.name]), True


def _while_closing(state: Reading, call: Call) -> Iterator[Step]:
    if call.name == "add":
        yield state._replace(version=call.value), True
    elif state.version is None and call.name == "remove":
        yield _allow_repeated_remove(state)
    elif state.version is None:
        yield state, Reading(is_closing=True) if call.name == "read" else False
    elif call.name == "remove":
        yield Reading(is_closing=True), True
    else:
        yield from _allow_added_again_while_closing(state, call)


def _allow_added_again_while_closing(state: Reading, call: Call) -> Iterator[Step]:
    """
    Allowance 1: a resource that was removed and added again may not be found until its former holder has closed.

    That applies to `set_checkpoint` before protocol 10, and to `pause` and `resume` on a node of 0.10.2.
    """
    yield from _documented(state, call)
    has_been_found = state.is_paused or state.checkpoint is not None
    if call.name != "read" and not has_been_found:
        yield state, False


def _allow_repeated_remove(state: Reading) -> Step:
    """Allowance 2: `remove` returns the id of a resource that is removed already, until its holder has closed."""
    return state, True
