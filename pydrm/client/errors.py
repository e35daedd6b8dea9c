"""`failure_of`: turns the answer to a refused request into the error that `ResourceManager` would have raised."""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import Any

from pydrm.errors import ClusterRefused, ConfigurationError, DrmError, InvalidResource, Unavailable

_UNKNOWN = ("no-majority", "timeout", "unsent")


class Unanswered(Unavailable):
    """
    No node has carried the request out, or none has confirmed it.

    Attributes:
        reason: "unreachable", "timeout", "no-majority" or "unsent".
        unsent: Whether the request will certainly never take effect.
    """

    def __init__(self, message: str, *, reason: str, unsent: bool = False) -> None:
        super().__init__(message)
        self.reason = reason
        self.unsent = unsent


def failure_of(status: int, content: bytes, url: str) -> DrmError:
    """Return the error for an answer with a *status* other than 200, from the node at *url*."""
    try:
        answer: Any = json.loads(content)
        text, reason = str(answer["error"]), str(answer["reason"])
        resource, field = str(answer.get("resource") or ""), str(answer.get("field") or "")
    except (ValueError, TypeError, KeyError, AttributeError):
        return ConfigurationError(f"{url} is not the admin API of a node", field="admin")
    if status == HTTPStatus.UNAUTHORIZED:
        way_out = "PYDRM_ADMIN_TOKEN_FILE must name a file with its token"
        if url.startswith("https"):
            way_out += ", or PYDRM_TLS_CERT, PYDRM_TLS_KEY and PYDRM_TLS_CA a certificate of its CA"
        return ConfigurationError(f"{url} does not know this client: {way_out}", field="admin_token_file")
    if status == HTTPStatus.FORBIDDEN:
        return ConfigurationError(text, field="admin")
    if reason in _UNKNOWN:
        return Unanswered(text, reason=reason, unsent=reason == "unsent")
    if status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
        return ClusterRefused(text, reason=reason)
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return DrmError(text)
    if resource:
        # The class writes the beginning itself.
        return InvalidResource(
            text.removeprefix(f"resource {resource!r}, field {field!r}: "), resource=resource, field=field
        )
    return ConfigurationError(text.removeprefix(f"{field}: ") if field else text, field=field)
