"""Operators alert on `event_name`, so docs/reference/monitoring.md lists every warning and error."""

import ast
import re
from collections.abc import Iterator

import pytest

from tests.scenarios.docs.pages import ROOT

LOGGER = re.compile(r"(?:^|\.)_?log(?:ger)?$", re.IGNORECASE)
# Names that are built at run time, and what they can become.
COMPUTED = {"f'handler.{name}'": ["handler.open_failed", "handler.close_failed"]}
UNNAMED = "(no event name)"


def error_events(source: str) -> Iterator[str]:
    """Yield the event name of each call in *source* that may log at ERROR level or above."""
    methods = {"error", "exception", "critical"}
    if re.search(r"logging\.(ERROR|CRITICAL)", source):
        methods |= {"log", "makeRecord"}
    return logged_events(source, methods)


def logged_events(source: str, methods: set[str]) -> Iterator[str]:
    if not any(f".{method}(" in source for method in methods):  # parsing all files would take most of the time
        return
    for function in ast.walk(ast.parse(source)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        for call in ast.walk(function):
            match call:
                case ast.Call(ast.Attribute(logger, method)) if method in methods:
                    if LOGGER.search(ast.unparse(logger)):
                        yield from event_names(call) or event_names_of_extra(call, function) or [UNNAMED]


def event_names(code: ast.AST) -> list[str]:
    names = []
    for call in ast.walk(code):
        match call:
            case ast.Call(ast.Name("event"), [ast.Constant(str(name)), *_]):
                names.append(name)
            case ast.Call(ast.Name("event"), [computed, *_]):
                names += COMPUTED.get(ast.unparse(computed), [ast.unparse(computed)])
            # The integrations can't import `event`.
            case ast.Dict([ast.Constant("event_name"), *_], [ast.Constant(str(name)), *_]):
                names.append(name)
    return names


def event_names_of_extra(call: ast.Call, function: ast.AST) -> list[str]:
    """Return the names in whatever *function* assigns to the variable that *call* passes as `extra`."""
    extra = [ast.unparse(keyword.value) for keyword in call.keywords if keyword.arg == "extra"]
    assignments = [one for one in ast.walk(function) if isinstance(one, ast.Assign)]
    return [name for one in assignments if ast.unparse(one.targets[0]) in extra for name in event_names(one)]


def test_every_warning_and_error_is_documented() -> None:
    section = (ROOT / "docs/reference/monitoring.md").read_text().split("## Log events")[1].split("\n#")[0]
    first_cells = re.findall(r"^\| (.+?) \|", section, re.MULTILINE)
    documented = set(re.findall(r"`(.+?)`", " ".join(first_cells)))

    sources = {str(path.relative_to(ROOT)): path.read_text() for path in (ROOT / "pydrm").rglob("*.py")}
    logged = {name: path for path, source in sources.items() for name in error_events(source)}
    # A warning whose name is computed isn't checked.
    warned = {name: path for path, source in sources.items() for name in logged_events(source, {"warning"})}
    logged |= {name: path for name, path in warned.items() if re.fullmatch(r"\w+\.\w+", name)}

    assert {"node.failed", "resource.blocks", "cluster.problem", "process.exits", "link.slow"} <= logged.keys()
    assert {name: path for name, path in logged.items() if name not in documented} == {}


@pytest.mark.parametrize(
    ("statements", "names"),
    [
        ("_log.error('text', extra=event('a.b', node=node))", ["a.b"]),
        ("fields = event('a.b'); self.LOGGER.exception('text', extra=fields)", ["a.b"]),
        ("level = logging.ERROR; logger.log(level, 'text', extra=event('a.b'))", ["a.b"]),
        ("logger.critical('text')", [UNNAMED]),
        ("logger.warning('text', extra=event('a.b')); parser.error('text')", []),
    ],
)
def test_each_way_to_log_an_error_is_found(statements: str, names: list[str]) -> None:
    assert list(error_events(f"def function(): {statements}")) == names
