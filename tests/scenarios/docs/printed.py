"""Finds the callbacks and handlers that the README and the manual print, and runs each without the rest of its page."""

import ast
import re
from collections.abc import Iterable, Iterator

import attrs

from tests.scenarios.docs.pages import Block, blocks, imported_by
from tests.scenarios.docs.reader import names

Function = ast.FunctionDef | ast.AsyncFunctionDef

_REGISTRATION = re.compile(r"\.(on_message|on_attempt|handler)\b")
# A page may leave the registration to its reader.
_PARAMETERS = {"message", "messages", "event", "events", "entry", "entries", "response"}


@attrs.frozen
class Printed:
    """A function that gets messages. *registration* is the call that registers it, if that isn't its decorator."""

    page: str
    function: Function
    registration: str

    @property
    def id(self) -> str:
        return f"{self.page.removeprefix('docs/').removesuffix('.md')}:{self.function.name}"

    @property
    def name(self) -> str:
        """The name by which a resource refers to it."""
        given = re.search(r"\('([^']+)'", self.registration + "".join(map(ast.unparse, self.function.decorator_list)))
        return given[1] if given else self.function.name

    @property
    def only_prints(self) -> bool:
        return _called(self.function.body) <= {"print", "len"}

    def register(self, drm: object, **stand_ins: object) -> object:
        """Register it with *drm*, and return it. The *stand_ins* take precedence over its page's helpers."""
        page = names() | imported_by(self.page)
        for block in blocks("python"):
            if block.page == self.page:
                for statement in filter(_is_definition, ast.parse(block.code).body):
                    exec(ast.unparse(statement), page)
        page |= stand_ins | {"drm": drm}
        exec(f"{ast.unparse(self.function)}\n{self.registration}", page)
        return page[self.function.name]


def find(found: Iterable[Block]) -> Iterator[Printed]:
    pages: dict[str, list[ast.AST]] = {}
    for block in found:
        pages.setdefault(block.page, []).extend(ast.walk(ast.parse(block.code)))
    for page, nodes in pages.items():
        registrations = {}
        for call in nodes:
            if isinstance(call, ast.Call) and _REGISTRATION.search(ast.unparse(call.func)):
                for argument in [*call.args, *(keyword.value for keyword in call.keywords)]:
                    assert not isinstance(argument, ast.Lambda), f"{page}: a callback needs a name to be tested"
                    registrations[ast.unparse(argument)] = ast.unparse(call)
        for function in nodes:
            if isinstance(function, Function):
                is_decorated = any(_REGISTRATION.search(ast.unparse(one)) for one in function.decorator_list)
                takes_message = any(one.arg in _PARAMETERS for one in function.args.args)
                if is_decorated or takes_message or function.name in registrations:
                    yield Printed(page, function, registrations.get(function.name, ""))


def printed(id: str) -> Printed:
    """Return the function with an *id* such as "batches:save"."""
    [found] = [one for one in PRINTED if one.id == id]
    return found


def _is_definition(statement: ast.stmt) -> bool:
    """Whether it is a constant or a helper."""
    if isinstance(statement, Function):
        return not statement.decorator_list
    return isinstance(statement, ast.Assign) and isinstance(statement.value, ast.Constant)


def _called(statements: Iterable[ast.stmt]) -> set[str]:
    return {ast.unparse(node.func) for one in statements for node in ast.walk(one) if isinstance(node, ast.Call)}


PRINTED = list(find(blocks("python")))
