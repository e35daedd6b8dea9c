"""
What a client with a read-only token may see.

A definition may contain a literal secret in any field, so definitions are withheld entirely. So is the text of a
failure: it may quote a URL, a third party's response or an exception of the app, and history outlives the definition
that would tell what to redact. Only well-known phrases are taken from it, such as "HTTP status 401".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextvars import ContextVar
from functools import lru_cache
from typing import Any

__all__ = ["IS_READ_ONLY", "may_request", "visible"]

# Set for the task that handles a request, and inherited by its threads.
IS_READ_ONLY: ContextVar[bool] = ContextVar("is_read_only", default=False)

# A new route is closed to read-only tokens until it is listed here. /v1/resources/compare changes nothing, but it would
# confirm a guessed secret.
_PATHS = {
    "/v1/activity",
    "/v1/applied/configured",
    "/v1/audit",
    "/v1/budgets",
    "/v1/history",
    "/v1/nodes",
    "/v1/nodes/left",
    "/v1/plan",
    "/v1/resources",
    "/v1/resources/why",
    "/v1/settings",
    "/v1/status",
    "/v1/watch",
    "/v1/webhooks/failed",
}

_HIDDEN = "[details hidden]"

# Fields that hold the text of a failure, and fields that hold a sentence of pydrm with such text after a colon.
_FAILURES = ("detail", "reason")
_SENTENCES = ("because", "here", "text", "why")

# The fields of a row decide which part of a text is hidden. These only select what to show of that part.
_HARMLESS = re.compile(r"pydrm balance|pydrm uncordon [\w.-]+|[\w.-]+ is opening it")
_PHRASE = re.compile(
    r"\b(?:(?:HTTP )?status [1-5]\d\d|cannot connect|cannot be (?:reached|fetched|read|parsed)|timed out|budget"
    r"|connection (?:lost|refused|reset)|certificate verify failed|is not set, or is empty|invalid JSON"
    r"|rate limit(?:ed)?)\b",
    re.IGNORECASE,
)


def may_request(method: str, path: str) -> bool:
    """Return whether a read-only token allows this request."""
    return method in ("GET", "HEAD") and path in _PATHS


def visible(value: Any) -> Any:
    """Return the response body *value* as the client of the current request may see it."""
    return _without_failures(value) if IS_READ_ONLY.get() else value


def _without_failures(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {
            name: _text(value, name) if isinstance(item, str) else _without_failures(item)
            for name, item in value.items()
        }
    return [_without_failures(item) for item in value] if isinstance(value, (list, tuple)) else value


def _text(row: Mapping[str, Any], name: str) -> str:
    text: str = row[name]
    if not text or name not in (*_FAILURES, *_SENTENCES):
        return text
    state = row.get("state")
    if state in ("waiting", "closed", "unknown") and name != "here":
        return text  # no holder has reported this
    # The detail of a node is a sentence of pydrm, and the reason for a pause or a forced release is an operator's.
    is_sentence = name in _SENTENCES or "votes" in row or state == "paused" or (name == "reason" and "number" in row)
    if not is_sentence or (name, state) == ("because", "opening"):
        return _summary(text)
    # In a sentence about a pause, the operator's reason follows the first colon.
    is_pause = (name, state) == ("because", "paused") or (
        name == "text" and row.get("happened") == "parked" and row["by"]
    )
    shown = 2 if is_pause else 1
    parts = text.split(": ", shown)
    return ": ".join([*parts[:shown], *map(_summary, parts[shown:])])


# Cached because thousands of resources often fail with the same text.
@lru_cache(maxsize=256)
def _summary(failure: str) -> str:
    if _HARMLESS.fullmatch(failure):
        return failure
    return f"{', '.join(dict.fromkeys(_PHRASE.findall(failure)))} {_HIDDEN}".lstrip()
