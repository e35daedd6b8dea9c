"""
Parses JSON and JSON Lines files, with errors that name the line and the cause.

Most parsers take the last of two equal keys. Here they are an error if their values differ, because a forgotten "}, {"
would merge two entries. The check runs for each object, which also lets other threads run during a long document.
"""

import contextlib
import json
import json.scanner
import re
from collections.abc import Collection, Iterator
from typing import Any

from pydrm.system.undocumented import provides
from pydrm.text.parsing import typo_hint

_WHITE_SPACE = " \t\n"

# An ordinary list has a few arrays in each object. A document with this many more is decoded more slowly.
_ARRAYS_PER_OBJECT = 10
_EXTRA_ARRAYS_MAX = 100_000

# In valid JSON: the next brace or string, and the colon if the string is a key.
_TOKEN = re.compile(r'[^"{}]*(?:([{}])|("[^"\\]*(?:\\.[^"\\]*)*")\s*(:?))')


class RepeatedKey(ValueError):
    """An object has a key twice, with different values."""


def json_values(text: str, *, single: bool = False) -> Iterator[tuple[int, object]]:
    """
    Yield the line number and value of each top-level JSON value in *text*, flattening top-level arrays.

    Args:
        single: Whether *text* must be a single document.

    Raises:
        ValueError: *text* is invalid.
    """
    decoder, begun = _Decoder(text), False
    at, line, counted = 0, 1, 0
    in_array, needs_comma = False, False
    while True:
        while at < len(text) and text[at] in _WHITE_SPACE:
            at += 1
        line += text.count("\n", counted, at)
        counted = at
        if at == len(text):
            if in_array:
                raise _invalid(line, "unterminated array")
            return
        if single and begun and not in_array:
            raise _invalid(
                line, typo_hint(text[at : at + 10], is_json=True) or 'a second value; is the format "jsonl"?'
            )
        begun = True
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
            raise _invalid(line, "missing comma before this value")
        try:
            value, end = decoder.value_at(at)
        except RepeatedKey:
            raise
        except json.JSONDecodeError as raised:
            error = _at_bracket(text, raised)
            raise _invalid(error.lineno, f"{_cause(text, error)} (column {error.colno})") from raised
        except RecursionError as error:
            raise _invalid(line, "too deeply nested") from error
        except ValueError as error:  # a number with thousands of digits
            # The part after the semicolon refers to an interpreter setting.
            raise _invalid(line, str(error).partition(";")[0]) from error
        yield line, value
        needs_comma, at = True, end


def reject_repeated_keys(data: bytes, names: Collection[str]) -> None:
    """Raise RepeatedKey if an object in the valid JSON document *data* has two values for one of *names*."""
    text = data.decode(errors="replace")
    with contextlib.suppress(json.JSONDecodeError):
        _Decoder(text, names).value_at(len(text) - len(text.lstrip()))


def _at_bracket(text: str, error: json.JSONDecodeError) -> json.JSONDecodeError:
    """Move a trailing-comma error to the closing bracket, where `_cause` recognizes it."""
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


def _invalid(line: int, why: str) -> ValueError:
    return ValueError(f"line {line} is not valid JSON: {why}")


class _Decoder:
    """Decodes values, and rejects repeated keys: all of them, or only those in *names*."""

    def __init__(self, text: str, names: Collection[str] | None = None) -> None:
        self._text = text
        self._names = names
        decoder = json.JSONDecoder(object_pairs_hook=self._object)
        if text.count("[") > _EXTRA_ARRAYS_MAX + _ARRAYS_PER_OBJECT * text.count("{"):
            # The C scanner only lets other threads run in the hook, and arrays have none.
            otherwise = "a source with very many arrays can block other threads"
            if provides(decoder, "scan_once", otherwise) and provides(json.scanner, "py_make_scanner", otherwise):
                decoder.scan_once = json.scanner.py_make_scanner(decoder)  # type: ignore[attr-defined]
        self._decode = decoder.raw_decode
        self._start = self._objects = 0

    def value_at(self, start: int) -> tuple[Any, int]:
        """Return the value at *start* and its end. Raises ValueError and RecursionError."""
        self._start, self._objects = start, 0
        return self._decode(self._text, start)

    def _object(self, pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        self._objects += 1
        made = dict(pairs)
        if len(made) < len(pairs):
            for key, value in pairs:
                if value != made[key] and (self._names is None or key in self._names):
                    first, *_, last = self._places(key)
                    lines = [self._text.count("\n", 0, at) + 1 for at in (first, last)]
                    raise RepeatedKey(f"line {lines[1]} repeats the key {key[:80]!r} of line {lines[0]}")
        return made

    def _places(self, key: str) -> list[int]:
        """Return the offsets of *key* in the object that has just ended. The decoder does not report positions."""
        at, ended, objects = self._start, 0, list[list[int]]()
        while token := _TOKEN.match(self._text, at):
            at = token.end()
            if token[1] == "{":
                objects.append([])
            elif token[1] == "}":
                ended += 1
                if ended == self._objects:
                    break
                objects.pop()
            elif token[3] and json.loads(token[2]) == key:
                objects[-1].append(token.start(2))
        return objects[-1]
