"""
`held_back_as`: the key under which the cluster records a server's rate limit cooldown.

The key is the host, plus the port unless it is the default web port. So all websockets, polls, webhooks and sources
that use one server share a cooldown. Services on other ports of the same machine are not affected.
"""

import re
from functools import lru_cache
from urllib.parse import urlsplit

from pydrm.agent.handles.interface.secret_policy import SECRET_SOURCES
from pydrm.core.decide.budgets import GROUP_CHARACTERS_MAX
from pydrm.core.state.records.resource import Resource
from pydrm.handlers.fields.template import TemplateValues, names_in, render
from pydrm.handlers.net.urls import ascii_host

_USUAL_PORTS = {"ws": 80, "http": 80, "wss": 443, "https": 443}
_REDIS_PORT = 6379

_SECRETS = tuple(f"{source}:" for source in SECRET_SOURCES)

# A reference such as `{file:/run/secrets/feed}` is matched as a unit, because it may contain slashes.
# The group is atomic: retrying each reference as single characters would take exponential time.
_UNIT = r"(?>\{[^{}]*\}|[^/?#])"
_BEFORE_PATH = re.compile(rf"(?:{_UNIT}*://)?{_UNIT}*")


def group_of(resource: Resource) -> str:
    """Return the default budget group: the host of the URL, or "" if the host is a template and may differ."""
    up_to_path = str(resource.get("url")).split("/", 3)[:3]
    return _host("/".join(up_to_path))


def held_back_as(resource: Resource) -> str:
    """
    Return the rate limit key for the `url` field, such as "api.example.com" or "127.0.0.1:9001".

    If the host is a secret, return its reference, such as "{env:FEED_URL}", so that resources with the same reference
    share a cooldown. Return "" if there is no host.
    """
    url = resource.get("url")
    if not isinstance(url, str):
        return ""
    text = _origin(url)
    try:
        if "{" in text:
            secrets = {name: f"{{{name}}}" for name in names_in(text) if name.startswith(_SECRETS)}
            text = render(text, TemplateValues(resource, node="", token=0, more=secrets))
            if secrets:
                return text.rpartition("://")[2][:GROUP_CHARACTERS_MAX]
        return _server(text)
    except ValueError, KeyError:
        return ""


@lru_cache(maxsize=256)
def _host(origin: str) -> str:
    try:
        host = urlsplit(origin).hostname
    except ValueError:
        return ""
    return host if host is not None and "{" not in host else ""


@lru_cache(maxsize=256)
def _origin(template: str) -> str:
    """Return the URL *template* up to its path, without the credentials, which may be secrets too."""
    found = _BEFORE_PATH.match(template)
    scheme, separator, server = (found[0] if found else "").rpartition("://")
    return f"{scheme}{separator}{server.rpartition('@')[2]}"


# Cached because this runs before every connection, and thousands of connections share a few hosts.
@lru_cache(maxsize=256)
def _server(url: str) -> str:
    """Return the host of *url*, with the port unless it is the default. Raises ValueError."""
    parts = urlsplit(url)
    port = parts.port or (_REDIS_PORT if parts.scheme in ("redis", "rediss") else None)
    name = ascii_host(parts.hostname or "")
    if not name or port in (None, _USUAL_PORTS.get(parts.scheme)):
        return name
    return f"[{name}]:{port}" if ":" in name else f"{name}:{port}"
