"""
Decides what the values in a URL template do to its server, which is its host and port. Pure.

    Rule 1.  A value chooses the server where the template leaves that to it: as the start of the URL, as the host or
             its last labels, or as the port. Examples are "{link}", "wss://{host}/", "api.{domain}/" and ":{port}".
    Rule 2.  Any other value must not change the server that the template writes. It may be a part of a name, as in
             "{shop}.example.com" or "feed-{number}", or begin the path, as in "wss://feed.example{path}".

`add` rejects a value that breaks rule 2. A source also needs to know which fields of an entry fall under rule 1.
"""

import enum
import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from pydrm.core.state.records.resource import Json, Resource
from pydrm.handlers.fields.template import (
    FIELD_PREFIX,
    SECRET_PREFIXES,
    Encode,
    TemplateError,
    TemplateValues,
    in_proxy,
    in_url,
    template_parts,
)

_SERVER = re.compile(r"(?:[^/?#]*://)?[^/?#]*")
# A template whose whole server is one value, which can only choose it.
_ONE_VALUE = re.compile(r"(?:\w+://)?\{\w+\}(?:[/?]|\Z)")
_WORD = re.compile(r"[A-Za-z0-9_-]+")

# Browsers and some proxies read a backslash as "/". Sentinel URLs separate their servers with commas. A bracket begins
# an IP address.
_ENDS_LOGIN = re.compile(r"[/?#\\]")
_ENDS_NAME = re.compile(r"[/?#\\@:,\[]")

# The check takes quadratic time in the number of values before the path. No real URL has this many.
_VALUES_MAX = 32

# Stands for a value that only the holder knows, such as a secret.
_UNKNOWN = "unknown.invalid"


class ChangesServer(TemplateError):
    """The value of the field *field* breaks rule 2."""

    def __init__(self, field: str) -> None:
        super().__init__(
            f"the value of {{{field}}} would change the server; "
            'write the "/", "." or ":" before it in the template, or make the whole host a value'
        )
        self.field = field


class _Effect(enum.Enum):
    NONE = enum.auto()
    CHOOSES = enum.auto()
    CHANGES = enum.auto()


class _Piece(NamedTuple):
    """A part of a rendered URL, and the field that it comes from, or "" for the template's own text."""

    text: str
    field: str


def server_part(url: str) -> str:
    """Return the start of *url*, which may be a template, up to its path."""
    found = _SERVER.match(url)
    return found[0] if found else ""


def check_server(template: str, values: Mapping[str, str], encode: Encode = in_url) -> None:
    """Raise ChangesServer if one of *values* changes the server of the URL *template*."""
    if _has_value_in_server(template) and not _ONE_VALUE.match(template):
        _choosing(_pieces(template, values, encode, lambda field: True))


def fields_choosing_server(resource: Resource, url_field: str, trusted: Mapping[str, Json]) -> list[str]:
    """
    Return the fields of *resource* that choose the server in its *url_field*, which is "url" or "proxy".

    Args:
        trusted: Fields that have these values count as the template's own text.

    Raises:
        ChangesServer: Another field changes the server.
    """
    template = resource.get(url_field)
    if not isinstance(template, str) or not _has_value_in_server(template):
        return []
    flat = {**resource.fields, "id": resource.id, "kind": resource.kind}
    values = TemplateValues(resource, node="node", token=1, validates=True)
    encode = in_proxy if url_field == "proxy" else in_url
    return _choosing(_pieces(template, values, encode, lambda field: flat.get(field) not in (None, trusted.get(field))))


@lru_cache(maxsize=256)
def _has_value_in_server(template: str) -> bool:
    """Return whether a placeholder of *template* comes before its path. False if it is no valid template."""
    before = ""
    try:
        for literal, name in template_parts(template):
            before += literal
            if name is not None:
                return server_part(before) == before
    except TemplateError:
        # A custom kind's url need not be a template.
        return False
    return False


def _pieces(
    template: str, values: Mapping[str, str], encode: Encode, is_checked: Callable[[str], bool]
) -> list[_Piece]:
    pieces = []
    for literal, name in template_parts(template):
        pieces.append(_Piece(literal, ""))
        if name is None:
            continue
        if name == "checkpoint" and name not in values:
            name = f"{FIELD_PREFIX}checkpoint_start"
        elif name.startswith(SECRET_PREFIXES) or name not in values:
            pieces.append(_Piece(_UNKNOWN, ""))
            continue
        field = name.removeprefix(FIELD_PREFIX)
        pieces.append(_Piece(encode(name, values.get(name, ""), ""), field if is_checked(field) else ""))
    return pieces


def _choosing(pieces: Sequence[_Piece]) -> list[str]:
    """Return the fields that choose the server. Raises ChangesServer."""
    choosing, before, count = [], "", 0
    for index, (text, field) in enumerate(pieces):
        if field:
            if server_part(before) != before:
                break
            own_text = "".join(later.text for later in pieces[index:] if not later.field)
            effect = _effect(before, text, server_part(before + own_text)[len(before) :], follows_value=count > 0)
            count += 1
            if effect is _Effect.CHANGES or count > _VALUES_MAX:
                raise ChangesServer(field)
            if effect is _Effect.CHOOSES:
                choosing.append(field)
        before += text
    return choosing


def _effect(before: str, value: str, after: str, *, follows_value: bool) -> _Effect:
    """
    Return what *value* does to the server.

    Args:
        before: The URL up to the value.
        after: What the template itself has between the value and the path.
        follows_value: Whether *before* contains another value.
    """
    if "://" in after:
        return _changes_if(_ENDS_NAME.search(value))
    if not before and "://" in value:
        return _Effect.CHOOSES
    if "@" in after:
        return _changes_if(_ENDS_LOGIN.search(value))

    # The parts of this host and port on either side of the value, and the value's own part.
    left = before.rpartition("://")[2].rpartition("@")[2].rpartition(",")[2]
    right = after.partition(",")[0]
    own = server_part(value)
    ends_host = not right or right.startswith(":")
    is_in_brackets = left.startswith("[") and "]" not in left
    if is_in_brackets or (ends_host and (not left or left.endswith("."))):
        return _Effect.CHOOSES
    if left.endswith(":") and own.isdecimal():
        return _Effect.CHOOSES

    if not own:
        # The value begins the path. In "example.com{path}.json" that cuts nothing off, but in "{shop}.com" it does.
        is_host_complete = left[-1:].isalnum() and not follows_value
        return _changes_if(value and after and not is_host_complete)
    if before == _UNKNOWN and _WORD.fullmatch(own):
        # The secret may or may not end with a "/".
        return _Effect.CHOOSES
    if not ends_host:
        return _changes_if(_ENDS_NAME.search(value))

    # Letters could turn "example.co" into "example.com", and digits could change an address or a port.
    completes_name = left.endswith(("-", "_")) and _WORD.fullmatch(own)
    is_local_host = _WORD.fullmatch(left)
    is_suffix = own.isdecimal() or (own.startswith("-") and _WORD.fullmatch(own))
    return _changes_if(not completes_name and not (is_local_host and is_suffix))


def _changes_if(condition: object) -> _Effect:
    return _Effect.CHANGES if condition else _Effect.NONE
