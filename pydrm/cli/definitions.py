"""
Reads resource definitions from a file or stdin, and sends them to a node.

Everything except kind-specific fields is validated before the first request. Errors name the file, the line and the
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
from pydrm.text.parsing import as_utf8, typo_hint

_decoder = json.JSONDecoder()
_WHITE_SPACE = " \t\n"


@attrs.frozen
class Definitions:
    """
    The resources read from one file.

    Attributes:
        name: The file name, for error messages.
        resources: The resources by id.
        lines: The first line of each resource, by id; empty if unknown.
    """

    name: str
    resources: Mapping[str, Resource]
    lines: Mapping[str, int] = attrs.field(factory=dict)

    def where(self, id: str) -> str:
        """Return the location of the resource *id*, for an error message."""
        return f"{self.name}, line {self.lines[id]}" if id in self.lines else self.name


def read_definitions(source: str) -> Definitions:
    """
    Return the resources in the file *source*; "-" reads stdin.

    The file contains a sequence of JSON objects or arrays of objects. Each may span several lines.

    Raises:
        Failed: The file cannot be read, or contains an invalid resource.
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
            message = f"{name}, line {line}: resource {resource.id!r} is already defined on line {lines[resource.id]}"
            raise Failed(message, exit=Exit.INVALID)
        resources[resource.id], lines[resource.id] = resource, line
    return Definitions(name, resources, lines)


def send_definitions(found: Definitions, add: Callable[..., object]) -> int:
    """
    Add the resources to the cluster, in batches if there are many, and return their count.

    The node validates all of them before it adds the first.

    Args:
        add: `Client.add`, or a method with the same signature.

    Raises:
        Failed: A resource is invalid for its kind.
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
    """Yield the line number and value of each top-level JSON value in *text*, flattening top-level arrays."""
    at, line, counted = 0, 1, 0
    in_array, needs_comma = False, False
    while True:
        while at < len(text) and text[at] in _WHITE_SPACE:
            at += 1
        line += text.count("\n", counted, at)
        counted = at
        if at == len(text):
            if in_array:
                raise _invalid(name, line, "unterminated array")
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
            raise _invalid(name, line, "missing comma before this value")
        try:
            value, end = _decoder.raw_decode(text, at)
        except json.JSONDecodeError as raised:
            error = _at_bracket(text, raised)
            raise _invalid(name, error.lineno, f"{_cause(text, error)} (column {error.colno})") from raised
        except RecursionError as error:
            raise _invalid(name, line, "too deeply nested") from error
        except ValueError as error:  # a number with thousands of digits
            # The part after the semicolon refers to an interpreter setting.
            raise _invalid(name, line, str(error).partition(";")[0]) from error
        yield line, value
        needs_comma, at = True, end


def _at_bracket(text: str, error: json.JSONDecodeError) -> json.JSONDecodeError:
    """Move a trailing-comma error to the closing bracket, where Python reported it before 3.13."""
    if text[error.pos : error.pos + 1] == ",":
        rest = text[error.pos + 1 :].lstrip()
        if rest[:1] in ("}", "]"):
            return json.JSONDecodeError(error.msg, text, len(text) - len(rest))
    return error


def _cause(text: str, error: json.JSONDecodeError) -> str:
    """Describe a syntax *error* as a common typo if it is one; otherwise return Python's message."""
    before = text[: error.pos].rstrip()
    if before.endswith(",") and text[error.pos : error.pos + 1] in ("}", "]"):
        return f"trailing comma before {text[error.pos]}"
    line = text[text.rfind("\n", 0, error.pos) + 1 :].partition("\n")[0]
    return typo_hint(line, is_json=True) or error.msg


def _invalid(name: str, line: int, why: str) -> Failed:
    return Failed(f"{name}, line {line} is not valid JSON: {why}", exit=Exit.INVALID)
