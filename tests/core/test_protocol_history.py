"""The source refers to protocols by the names in `Since`, never by number."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import pydrm
from pydrm.core import command_table
from pydrm.core.decide import protocol
from pydrm.core.protocol_history import Since

PACKAGE = Path(pydrm.__file__).parent
FEATURES = {name: number for name, number in vars(Since).items() if name.isupper()}

# The position of the protocol among the arguments of each callable that takes one.
POSITIONS = {protocol.protocol_active.__name__: -1, protocol.seen_since.__name__: -1, command_table.Row.__name__: 2}


def name_of(node: ast.AST) -> str:
    return getattr(node, "attr", None) or getattr(node, "id", "")


def is_number(node: ast.AST) -> bool:
    """0 means that the protocol is unknown."""
    if isinstance(node, ast.IfExp):
        return is_number(node.body) or is_number(node.orelse)
    if isinstance(node, ast.Tuple | ast.List | ast.Set):
        return any(map(is_number, node.elts))
    return isinstance(node, ast.Constant) and type(node.value) is int and node.value > 0


def bare_numbers(source: str) -> Iterator[int]:
    """Yield the lines that compare a protocol with a number, or pass a number as one."""
    for node in ast.walk(ast.parse(source)):
        operands = []
        if isinstance(node, ast.Compare):
            sides = [node.left, *node.comparators]
            operands = sides if any(name_of(side).lower().endswith("protocol") for side in sides) else []
        elif isinstance(node, ast.Call) and name_of(node.func) in POSITIONS:
            operands = node.args[POSITIONS[name_of(node.func)] :][:1]
            operands += [keyword.value for keyword in node.keywords if keyword.arg == "protocol"]
        if any(map(is_number, operands)):
            yield node.lineno


@pytest.fixture(scope="module")
def sources() -> dict[Path, str]:
    return {path.relative_to(PACKAGE): path.read_text(encoding="utf-8") for path in PACKAGE.rglob("*.py")}


@pytest.mark.parametrize(
    "source",
    [
        "node.protocol >= 4",
        "2 < protocol",
        "node.protocol < (4 if is_poll else 3)",
        "settings.protocol in (1, 2)",
        f"{protocol.protocol_active.__name__}(state.settings, 3)",
        f"draft.{protocol.protocol_active.__name__}(protocol=3)",
        "Row(85, decide, 5, Moves.NONE)",
    ],
)
def test_bare_number_is_detected(source):
    assert list(bare_numbers(source)) == [1]


def test_no_protocol_is_a_bare_number(sources):
    """If this fails, add a name for the feature to `Since`."""
    relevant = re.compile("|".join(["protocol", "PROTOCOL", *POSITIONS]))
    found = [f"{path}:{line}" for path, text in sources.items() if relevant.search(text) for line in bare_numbers(text)]

    assert found == []


def test_every_feature_is_used(sources):
    assert {name for text in sources.values() for name in re.findall(r"\bSince\.([A-Z_]+)", text)} == set(FEATURES)


def test_features_are_in_order_and_supported():
    numbers = list(FEATURES.values())

    assert numbers == sorted(numbers)
    assert numbers[-1] <= protocol.PROTOCOL
