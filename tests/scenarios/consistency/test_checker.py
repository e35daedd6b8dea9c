"""The checker, on small histories that are written out. Calls follow each other unless their times are given."""

import ast
import math
import sys
from pathlib import Path

import pytest

from tests.scenarios.consistency import checker
from tests.scenarios.consistency.history import Act, Call, History, Outcome, Reading

UNKNOWN, REJECTED = Outcome.UNKNOWN, Outcome.REJECTED


def call(name: str, value: int | None, result: object, during: tuple[float, float] | None = None) -> Call:
    return Call(name, "r", value, "a", *(during or (math.nan, math.nan)), result)


def add(version: int, result: object = True, during: tuple[float, float] | None = None) -> Call:
    return call("add", version, result, during)


def read(version: int | None = None, during: tuple[float, float] | None = None, **fields: object) -> Call:
    return call("read", None, Reading(version, **fields), during)


def remove(result: object = True) -> Call:
    return call("remove", None, result)


def pause(result: object = True) -> Call:
    return call("pause", None, result)


def resume(result: object = True) -> Call:
    return call("resume", None, result)


def set_checkpoint(value: int, result: object = True) -> Call:
    return call("set_checkpoint", value, result)


def publish(event: int, result: object = True, during: tuple[float, float] | None = None) -> Call:
    return call("publish", event, result, during)


def check(calls: list[Call], **stored: list[int]) -> list[str]:
    """Return the first line of each violation. Call number n lasts from n to n + 0.5 by default."""
    for number, one in enumerate(calls):
        if math.isnan(one.began):
            one.began, one.ended = number, math.inf if one.result is UNKNOWN else number + 0.5
    return [text.partition("\n")[0] for text in checker.violations(History(calls, stored_events=stored))]


def added_again() -> list[Call]:
    return [add(1), set_checkpoint(7), remove(), add(2)]


LINEARIZABLE = {
    "each call in turn": [
        *(add(1), set_checkpoint(7), pause(), add(2), read(2, checkpoint=7, is_paused=True)),
        *(resume(), read(2, checkpoint=7), remove(), read(), add(3), read(3)),
    ],
    "calls on a missing resource": [remove(False), pause(False), resume(False), set_checkpoint(7, False), read()],
    "concurrent calls in the order of their starts": [add(1, during=(0, 1.5)), add(2, during=(1, 1.6)), read(2)],
    "concurrent calls in the other order": [add(1, during=(0, 1.5)), add(2, during=(1, 1.6)), read(1)],
    "unknown call that never happens": [add(1), add(2, UNKNOWN), read(1)],
    "unknown call that undoes a later one": [add(1, UNKNOWN), add(2), read(2), read(1)],
    "rejected call without effect": [add(1), add(2, REJECTED), read(1)],
    "allowance: added again while closing": [
        *(*added_again(), pause(False), resume(False), set_checkpoint(8, False)),
        *(read(2, is_closing=True), read(2)),
    ],
    "allowance: repeated remove while closing": [add(1), remove(), remove(), read(is_closing=True), remove(False)],
    "resumed while closing": [*added_again(), resume(), read(2, is_closing=True)],
    "paused and set while closing": [
        *(*added_again(), pause(), read(2, is_paused=True, is_closing=True)),
        *(set_checkpoint(8), read(2, checkpoint=8, is_paused=True)),
    ],
    "removed again while closing": [*added_again(), remove(), read(is_closing=True), read()],
}

NOT_LINEARIZABLE = {
    "lost add": [add(1), read()],
    "stale read": [add(1), add(2), read(1)],
    "read of a later call": [read(1), add(1)],
    "removed resource returns": [add(1), remove(), read(1)],
    "lost pause": [add(1), pause(), read(1)],
    "lost resume": [add(1), pause(), resume(), read(1, is_paused=True)],
    "overwritten checkpoint": [add(1), set_checkpoint(7), set_checkpoint(8), read(1, checkpoint=7)],
    "missing resource is found": [pause()],
    "existing resource is not found": [add(1), set_checkpoint(7, False)],
    "acknowledged call applies twice": [add(1, during=(0, 9)), read(1), add(2), read(2), read(1)],
    "unknown call applies twice": [add(1, UNKNOWN), read(1), add(2), read(1)],
    "rejected call takes effect": [add(1), add(2, REJECTED), read(2)],
    "closing without a removal": [add(1), read(1, is_closing=True)],
    "not found after the close": [*added_again(), read(2), pause(False)],
    "not found after a call that found it": [*added_again(), pause(), resume(False)],
    "not found, but takes effect": [*added_again(), set_checkpoint(8, False), read(2, checkpoint=8)],
    "lost pause while closing": [*added_again(), pause(), read(2, is_closing=True)],
    "pause is lost with the close": [*added_again(), pause(), read(2)],
    "checkpoint is lost with the close": [*added_again(), set_checkpoint(8), read(2)],
    "definition is missing while closing": [*added_again(), read(is_closing=True)],
    "remove misses what was added again": [*added_again(), remove(False)],
    "former checkpoint while closing": [*added_again(), read(2, checkpoint=7, is_closing=True)],
    "former checkpoint after the close": [*added_again(), read(2, checkpoint=7)],
    "removed resource is paused while closing": [add(1), remove(), pause()],
    "removed resource is resumed while closing": [add(1), remove(), resume()],
    "repeated remove after the close": [add(1), remove(), read(), remove()],
}


@pytest.mark.parametrize("name", LINEARIZABLE)
def test_linearizable_history_is_accepted(name: str):
    assert check(LINEARIZABLE[name]) == []


@pytest.mark.parametrize("name", NOT_LINEARIZABLE)
def test_history_without_an_order_is_rejected(name: str):
    assert check(NOT_LINEARIZABLE[name]) == ["r is not linearizable"]


def test_read_cannot_precede_what_its_process_has_seen():
    calls = [add(1), add(2), read(2, during=(0.7, 3)), read(1, during=(0.7, 4))]
    assert check(calls) == []

    calls[3].after = (calls[2],)

    assert check(calls) == ["r is not linearizable"]


def test_resources_are_independent():
    assert check([add(1), Call("read", "other", None, "a", 1, 2, Reading())]) == []


def test_undecided_search_is_a_violation(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(checker, "SEARCH_STATES_MAX", 1)

    assert check([add(1), add(2), read(2)]) == ["r has too many concurrent calls to decide"]


@pytest.mark.parametrize(
    ("publishes", "stored", "expected"),
    [
        ([publish(1), publish(1, False), publish(2), publish(3, REJECTED), publish(4, UNKNOWN)], [1, 2], None),
        ([publish(1, UNKNOWN), publish(2), publish(1, False)], [2, 1], None),
        ([publish(1, during=(0, 2)), publish(2)], [2, 1], None),
        ([publish(1)], [], "acknowledged event 1 is lost"),
        ([publish(1, UNKNOWN), publish(1, False)], [], "acknowledged event 1 is lost"),
        ([publish(1, UNKNOWN)], [1, 1], "event 1 is stored twice"),
        ([publish(1), publish(1)], [1], "event 1 was reported as new twice"),
        ([publish(1, False)], [1], "event 1 was only reported as a duplicate"),
        ([publish(1, REJECTED)], [1], "rejected event 1 is stored"),
        ([], [1], "event 1 was never published"),
        ([publish(1), publish(2)], [2, 1], "event 1 is stored after one that was published later"),
    ],
)
def test_events(publishes: list[Call], stored: list[int], expected: str | None):
    assert check(publishes, a=stored, b=stored) == ([expected] if expected else [])


def test_nodes_with_different_events_are_rejected():
    assert check([publish(1, UNKNOWN)], a=[1], b=[]) == ["the nodes have different events"]


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        (Act(2, "r", 5, "a"), None),
        (Act(2, "r", 6, "b"), None),
        (Act(2, "other", 4, "b"), None),
        (Act(2, "r", 4, "b"), "b acts for r under token 4 after 5"),
        (Act(2, "r", 5, "b"), "token 5 is used for r in a and r in b"),
        (Act(2, "other", 5, "a"), "token 5 is used for r in a and other in a"),
    ],
)
def test_tokens(later: Act, expected: str | None):
    assert checker.violations(History(acts=[later, Act(1, "r", 5, "a")])) == ([expected] if expected else [])


def test_checker_imports_nothing_from_pydrm():
    """It and the modules that it imports use only each other and the standard library."""
    own = {f"tests.scenarios.consistency.{name}" for name in ("checker", "history", "specification")}
    imported = set()
    for module in own:
        source = Path(__file__).with_name(f"{module.rpartition('.')[2]}.py").read_text()
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                imported |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                imported.add("." * node.level + (node.module or ""))

    assert {name for name in imported if name.partition(".")[0] not in sys.stdlib_module_names} <= own
