"""
Targets: the urls that a `next_request` callback asks for, in the form in which a checkpoint has them. Pure.

A target is relative to the definition's url. So a secret in that url, such as a key in its query, is not saved in the
checkpoint.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from urllib.parse import urlsplit

from pydrm.handlers.http_poll.position import TARGET_BYTES_MAX
from pydrm.handlers.net.urls import linked_url, server_of, with_parameters

# A target, and whether it is requested at the next poll rather than at once.
Following = tuple[str, bool]


def following(returned: object, base: str) -> Following | None:
    """
    Read the result of a callback: None, a url, or {"url": ..., "params": {...}, "later": bool}, all optional.

    Raises:
        ValueError: *returned* is something else, leads to another server than *base*, or is too long for a checkpoint.
    """
    if returned is None:
        return None
    if isinstance(returned, str):
        returned = {"url": returned}
    if not isinstance(returned, Mapping) or set(returned) - {"url", "params", "later"}:
        raise ValueError(f"must be None, a url, or an object with url, params and later, not {returned!r}")
    url, params, later = returned.get("url", ""), returned.get("params", {}), returned.get("later", False)
    if not isinstance(url, str) or not isinstance(later, bool) or not isinstance(params, Mapping):
        raise ValueError("url must be a string, params an object, and later true or false")
    values = {str(name): value if isinstance(value, str) else json.dumps(value) for name, value in params.items()}
    target = json.dumps([url, values], ensure_ascii=False, separators=(",", ":")) if url or values else ""
    if len(target.encode()) > TARGET_BYTES_MAX:
        raise ValueError(f"is longer than {TARGET_BYTES_MAX} bytes")
    # Otherwise the author of a response could have the definition's headers sent to a server of their own.
    leads_to = url_of(target, base)
    if server_of(leads_to) != server_of(base) or urlsplit(leads_to).username is not None:
        raise ValueError(f"{url!r} leads to another host than the url of the definition")
    return target, later


def url_of(target: str, base: str) -> str:
    """Return the url of *target*; *base* is the definition's url."""
    if not target:
        return base
    reference, params = json.loads(target)
    url = linked_url(base, reference)
    return with_parameters(url, params) if params else url
