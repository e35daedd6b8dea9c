"""
`read_definitions` reads resources from a file or stdin, and `send_definitions` gives them to a node.

Everything but the fields of their kinds is checked before a node is asked. Each error names the file, the line and the
resource.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import attrs

from pydrm.cli.exits import Exit, Failed
from pydrm.cli.output.progress import Progress
from pydrm.core.state.records.resource import Resource
from pydrm.errors import InvalidResource
from pydrm.text.escaping import one_line
from pydrm.text.parsing import as_utf8, typed_oddity

_decoder = json.JSONDecoder()
_WHITE_SPACE = " \t\n"


@attrs.frozen
class Definitions:
    """
    Attributes:
        name: The file, for errors.
        resources: The resources by id.
        lines: The line where each begins, by id; empty if that is unknown.
    """

    name: str
    resources: Mapping[str, Resource]
    lines: Mapping[str, int] = attrs.field(factory=dict)

    def where(self, id: str) -> str:
        """Return the place of the resource *id*, for an error."""
        return f"{self.name}, line {self.lines[id]}" if id in self.lines else self.name


def read_definitions(source: str) -> Definitions:
    """
    Return the resources in the file *source*; "-" reads stdin.

    The file has JSON: resources one after the other, each on one line or on several, or arrays of them.

    Raises:
        Failed: The file cannot be read, or does not have valid resources.
    """
    if not source:
        raise Failed("FILE is empty", exit=Exit.USAGE)
    name = "stdin" if source == "-" else source
    try:
        text = as_utf8(sys.stdin.buffer.read() if source == "-" else Path(source).expanduser().read_bytes()).decode()
    except OSError as error:
        raise Failed(f"{name} cannot be read: {error.strerror}", exit=Exit.INVALID) from error
    except UnicodeDecodeError as error:
        raise Failed(f"{name} is not UTF-8, so save it as UTF-8: {error}", exit=Exit.INVALID) from error
    resources, lines = dict[str, Resource](), dict[str, int]()
    for line, flat in _values(text.replace("\r\n", "\n").replace("\r", "\n"), name):
        try:
            resource = Resource.from_dict(flat)
        except InvalidResource as error:
            raise Failed(f"{name}, line {line}: {error}", exit=Exit.INVALID) from error
        if resource.id in lines:
            message = f"{name}, line {line}: resource {resource.id!r} is in line {lines[resource.id]} already"
            raise Failed(message, exit=Exit.INVALID)
        resources[resource.id], lines[resource.id] = resource, line
    return Definitions(name, resources, lines)


def send_definitions(found: Definitions, add: Callable[..., object]) -> int:
    """
    Add the resources to the cluster, many of them in parts; return their number.

    All are checked by the node before the first is added.

    Args:
        add: `Client.add`, or another method with its arguments.

    Raises:
        Failed: A resource does not fit its kind.
        DrmError: As for `Client.add`.
    """
    with Progress(len(found.resources)) as progress:
        try:
            add(found.resources.values(), on_progress=progress.show)
        except InvalidResource as error:
            where = f"{found.where(error.resource)}: " if error.resource in found.resources else ""
            raise Failed(f"{where}{one_line(str(error))}", exit=Exit.INVALID) from error
    return len(found.resources)


def _values(text: str, name: str) -> Iterator[tuple[int, object]]:
    """Yield each JSON value in *text*, and each in an array at the top, with the number of the line where it begins."""
    at, line, counted = 0, 1, 0
    in_array, needs_comma = False, False
    while True:
        while at < len(text) and text[at] in _WHITE_SPACE:
            at += 1
        line += text.count("\n", counted, at)
        counted = at
        if at == len(text):
            if in_array:
                raise _invalid(name, line, "the array has no end")
            return
        match text[at]:
            case "[" if not in_array:
                in_array, needs_comma, at = True, False, at + 1
                continue
            case "]" if in_array:
                in_array, at = False, at + 1
                continue
            case "," if in_array and needs_comma:
                needs_comma, at = False, at + 1
                continue
        if in_array and needs_comma:
            raise _invalid(name, line, "a comma is missing before this")
        try:
            value, end = _decoder.raw_decode(text, at)
        except json.JSONDecodeError as raised:
            error = _at_bracket(text, raised)
            raise _invalid(name, error.lineno, f"{_cause(text, error)} (column {error.colno})") from raised
        except RecursionError as error:
            raise _invalid(name, line, "it is nested too deep") from error
        except ValueError as error:  # a number with thousands of digits
            # After the semicolon Python names a setting of its own.
            raise _invalid(name, line, str(error).partition(";")[0]) from error
        yield line, value
        needs_comma, at = True, end


def _at_bracket(text: str, error: json.JSONDecodeError) -> json.JSONDecodeError:
    """Move the error from a comma to the closing bracket after it, where Python before 3.13 has it."""
    if text[error.pos : error.pos + 1] == ",":
        rest = text[error.pos + 1 :].lstrip()
        if rest[:1] in ("}", "]"):
            return json.JSONDecodeError(error.msg, text, len(text) - len(rest))
    return error


def _cause(text: str, error: json.JSONDecodeError) -> str:
    """Explain a syntax *error*: by the usual slips of people at that place, or else in Python's words."""
    before = text[: error.pos].rstrip()
    if before.endswith(",") and text[error.pos : error.pos + 1] in ("}", "]"):
        return f"the comma before {text[error.pos]} is one too many"
    line = text[text.rfind("\n", 0, error.pos) + 1 :].partition("\n")[0]
    return typed_oddity(line, is_json=True) or error.msg


def _invalid(name: str, line: int, why: str) -> Failed:
    return Failed(f"{name}, line {line} is not valid JSON: {why}", exit=Exit.INVALID)
