"""The table in the docstring of `context.py` says what a kind may use. These tests keep it true."""

import ast
import gc
import re
import weakref
from collections import defaultdict
from pathlib import Path

import pydrm
from pydrm.agent.handles.interface import context as module
from tests.agent.handles.handlers import in_virtual_time, stay_open
from tests.agent.handles.one_handle import OneHandle
from tests.handlers.holds import lone_context

ROOT = Path(pydrm.__file__).parent
ITSELF = "(itself)"

# The code that calls the application on a kind's behalf, as that docstring names it.
CALLERS = ("handlers/delivery/", "handlers/blocking/", "handlers/http/hook_run.py")
KINDS = [
    path
    for path in sorted([*ROOT.glob("handlers/**/*.py"), *ROOT.glob("sources/**/*.py")])
    if not path.relative_to(ROOT).as_posix().startswith(CALLERS)
]


def table() -> set[tuple[str, str]]:
    """Return the part and the name of each member that a kind may use."""
    heading, *rows = re.search(r"^    part .*?(?=\n\n)", module.__doc__, re.DOTALL | re.MULTILINE)[0].splitlines()
    members, part = set(), ""
    for row in rows:
        part = row[: heading.index("answers")].strip() or part
        members |= {(part, name) for name in re.findall(r"\w+", row[heading.index("a kind may use") :])}
    return members


def uses(source: str) -> dict[tuple[str, str], list[ast.Attribute]]:
    """Find the members of a context in *source*. It is called `context`, and a part's variable has the part's name."""
    parts, nodes = {part for part, _ in table()}, list(ast.walk(ast.parse(source)))
    attributes = [node for node in nodes if isinstance(node, ast.Attribute)]
    of_context = [node for node in attributes if re.search(r"(^|\.)_?context$", ast.unparse(node.value))]
    owners = {id(node.value) for node in attributes}
    variables = {node.attr for node in of_context if node.attr in parts and id(node) not in owners}

    found = defaultdict(list)
    for node in attributes:
        if node in of_context and node.attr not in parts:
            found[ITSELF, node.attr].append(node)
        elif node.value in of_context and node.value.attr in parts:
            found[node.value.attr, node.attr].append(node)
        elif isinstance(node.value, ast.Name) and node.value.id in variables:
            found[node.value.id, node.attr].append(node)
    return found


def uses_by_kinds():
    for path in KINDS:
        if "HoldContext" in (source := path.read_text()) and path.name != "tls.py":  # its `context` is that of `ssl`
            for member, nodes in uses(source).items():
                yield path.name, member, nodes


def test_search_finds_members_directly_and_through_a_variable():
    source = "context.revoke(); self._context.lease.exempt(); inbox = context.inbox; inbox.blame(); other.inbox.feed"

    assert uses(source).keys() == {(ITSELF, "revoke"), ("lease", "exempt"), ("inbox", "blame")}


def test_kinds_only_use_what_the_table_lists():
    allowed = table()

    assert [(name, member) for name, member, _ in uses_by_kinds() if member not in allowed] == []


def test_table_only_lists_what_exists():
    context = lone_context()

    owners = {part: context if part == ITSELF else getattr(context, part) for part, _ in table()}

    assert [(part, name) for part, name in table() if name not in dir(owners[part])] == []


def test_each_part_changes_only_its_own_fields():
    """`stays` is the exception, because a handler sets it on its `Hold` too."""
    sources = [
        path.read_text() for folder in ("agent", "handlers", "sources") for path in ROOT.glob(f"{folder}/**/*.py")
    ]

    assigned = {
        member
        for source in sources
        if "context" in source
        for member, nodes in uses(source).items()
        if member[0] != ITSELF and any(isinstance(node.ctx, ast.Store) for node in nodes)
    }

    assert assigned == {("status", "stays")}


def test_kinds_never_go_from_a_hold_back_to_its_context():
    assert [path.name for path in KINDS if "context_of" in path.read_text()] == []


@in_virtual_time
async def test_hold_is_freed_without_a_collection_once_its_handle_is_gone():
    """A hold and its context refer to each other, and a node may go a long time without a full collection."""
    one = OneHandle(stay_open)
    await one.at(1)
    hold, one.hold = weakref.ref(one.hold), None

    gc.disable()
    try:
        await one.release()
        await one.at(2)
        one.task = None  # its CancelledError has the handler's frame
        assert hold() is None
    finally:
        gc.enable()
