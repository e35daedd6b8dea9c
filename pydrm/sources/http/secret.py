"""
`revealed`: fills in the url, headers and body of a source's requests.

References to secrets, `{env:NAME}` and `{file:PATH}`, are read on the holder for each fetch, so a changed secret is
used from the next fetch on. `{id}`, `{node}` and `{token}` come from the assignment. Other text in braces stays as it
is, unlike in templates of other kinds, because the body may be JSON.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping

from pydrm.agent.handles.secret_policy import REFERENCE, SECRET_SOURCES
from pydrm.core.state.records.resource import Json
from pydrm.handlers.fields.secrets import read_reference
from pydrm.handlers.fields.template import as_parameter

# In one pattern, so that nothing is filled into the value of a secret.
_FILLED_IN = re.compile(rf"{REFERENCE.pattern}|\{{(id|node|token)\}}")

_MARKS = tuple(f"{{{source}:" for source in SECRET_SOURCES)


def names_secret(value: Json) -> bool:
    """Whether any string in *value* contains the beginning of a reference."""
    return any(mark in text for text in _texts(value) for mark in _MARKS)


def revealed(
    value: Json,
    assignment: Mapping[str, str],
    environ: Mapping[str, str] = os.environ,
    *,
    found: dict[str, str] | None = None,
    in_url: bool = False,
) -> Json:
    """
    Return *value* with all references filled in. Reads files, so it may block.

    Args:
        assignment: The values of `id`, `node` and `token`. A name that is missing here stays as it is.
        found: Gets the value of each secret, so that it can be removed from messages.
        in_url: Whether *value* is a url. A secret right after "=" is percent-encoded then, apart from each "%XX" in it.
            Elsewhere a secret stays as it is, because it may be a part of the url, or all of it.

    Raises:
        SecretMissing: This node does not have a secret.
    """
    if isinstance(value, str):

        def filled_in(match: re.Match[str]) -> str:
            text = _filled_in(match, assignment, environ, found)
            is_parameter = in_url and match[2] and value[: match.start()].endswith("=")
            return as_parameter(text) if is_parameter else text

        return _FILLED_IN.sub(filled_in, value)
    if isinstance(value, list):
        return [revealed(item, assignment, environ, found=found) for item in value]
    if isinstance(value, dict):
        return {name: revealed(item, assignment, environ, found=found) for name, item in value.items()}
    return value


def _texts(value: Json) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping):
        for item in value.values():
            yield from _texts(item)
    elif isinstance(value, (list, tuple)):
        for item in value:
            yield from _texts(item)


def _filled_in(
    match: re.Match[str], assignment: Mapping[str, str], environ: Mapping[str, str], found: dict[str, str] | None
) -> str:
    if match[3] is not None:
        return assignment.get(match[3], match[0])
    if not match[2]:
        return match[0]
    reference = f"{match[1]}:{match[2]}"
    value = read_reference(reference, environ)
    if found is not None:
        found[reference] = value
    return value
