"""
Keeps out of `core` what differs between Python versions, because all nodes must compute the same state.

Unicode properties change with each version, and `repr` escapes text by them. 3.12 changed how `sum` rounds floats.
This check knows no types, so it lists every `sum`, and misses the implicit `repr` of a formatted container.
"""

import ast
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

import pydrm.core

CORE = Path(pydrm.core.__file__).parent

# By reason, the number of uses in each file.
ALLOWED = {
    "known exceptions, which wait for protocol 10; see docs/decisions/README.md": {
        "decide/event_store.py: repr": 1,
        "decide/handles.py: repr": 1,
        "decide/resources.py: repr": 1,
        "state/records/capabilities.py: repr": 4,
        "state/state.py: repr": 1,
    },
    "describes an invalid topic, which its proposer has rejected already": {
        "decide/event_store.py: repr": 1,
        "state/indexes/topics.py: repr": 1,
    },
    "validates the app's input, outside of decisions": {
        "state/indexes/topics.py: isprintable": 1,
        "state/records/resource.py: isprintable": 1,
        "state/records/resource.py: repr": 10,
    },
    "only for debugging": {"invariants.py: repr": 1, "state/indexes/assignments.py: repr": 1},
    "converts the app's values to their base types, without inspecting text": {"codec.py: plain": 1},
    "adds integers": {
        "decide/event_store.py: sum": 2,
        "decide/message_handover.py: sum": 2,
        "decide/offloads.py: sum": 1,
        "decide/placement/candidates.py: sum": 1,
        "decide/placement/loads.py: sum": 2,
        "decide/placement/rebalance.py: sum": 2,
        "decide/placement/rebalance_delay.py: sum": 3,
        "decide/placement/stop_plan.py: sum": 1,
        "invariants.py: sum": 2,
        "state/indexes/assignments.py: sum": 4,
        "state/indexes/topics.py: sum": 1,
        "state/records/budgets.py: sum": 1,
        "state/records/message_chunks.py: sum": 2,
        "tables/sharded_table.py: sum": 1,
    },
    "uses a fixed list of characters": {
        "state/indexes/topics.py: invisible_in": 1,
        "state/records/resource.py: invisible_in": 1,
    },
}

PROPERTIES = {name for name in dir(str) if name.startswith("is")} - {"isascii"}
CASES = {"capitalize", "casefold", "lower", "swapcase", "title", "upper", "I", "IGNORECASE"}
MODULES = ("unicodedata", "statistics", "urllib", "pydrm.text")
# Character classes and case folding in a pattern, and `repr` in a format string.
IN_A_STRING = re.compile(r"\\[bdswBDSW]|\(\?i|%r|!r[:}]")


def uses(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Name(id="repr" | "sum" as name):
                yield name
            case ast.FormattedValue(conversion=conversion) if conversion == ord("r"):
                yield "repr"
            case ast.Attribute(attr=name) if name in PROPERTIES or name in CASES:
                yield name
            case ast.Call(ast.Attribute(attr="split" | "rsplit" | "strip" | "lstrip" | "rstrip" as name), args=[]):
                yield name
            case ast.Constant(str(text)):
                yield from IN_A_STRING.findall(text)
            case ast.Import(names):
                yield from (one.name for one in names if one.name.startswith(MODULES))
            case ast.ImportFrom(str(module), names) if module.startswith(MODULES):
                yield from (one.name for one in names)


@pytest.mark.slow
def test_core_has_only_the_listed_uses():
    found = Counter(f"{path.relative_to(CORE)}: {use}" for path in CORE.rglob("*.py") for use in uses(path.read_text()))

    assert found == sum(map(Counter, ALLOWED.values()), Counter())


@pytest.mark.parametrize(
    ("unsafe", "safe"),
    [
        ("id.isprintable()", "id.isascii()"),
        ("sorted(ids, key=str.lower)", "sorted(ids)"),
        ("id.strip()", "id.strip(' ')"),
        ("map(repr, ids)", "map(ascii, ids)"),
        ("f'{id!r}'", "f'{id!a}'"),
        ("'%r' % id", "'%s' % id"),
        (r"re.compile(r'\w+')", "re.compile('[a-z]+')"),
        ("sum(rates)", "max(rates)"),
        ("import unicodedata", "import zlib"),
        ("from pydrm.text.escaping import one_line", "from math import isfinite"),
    ],
)
def test_use_is_found(unsafe: str, safe: str):
    assert (len(list(uses(unsafe))), list(uses(safe))) == (1, [])
