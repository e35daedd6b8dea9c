"""
Checks whether an entry of a list changes where the secrets in `defaults` are sent. Performs no I/O.

    Rule 1.  An entry may choose the server where `defaults` visibly leaves it open: with a `url` of its own, or with a
             template value that is the host or the port, as in "wss://{host}/feed". That gets a warning.
    Rule 2.  Any other entry must not change the server: not with `proxy` or a Host header, and not with a value that
             escapes its place in a template, such as "@other.example/" in "wss://feed.example{path}".
    Rule 3.  The key of a client certificate is a secret too, although its path is not written as a reference.
    Rule 4.  A hook supplies credentials, so it counts as a secret, and an entry must not name one itself. Where 0.1.0
             accepted the entry, it only gets a warning: for websockets, and if the field may be the app's own data.
    Rule 5.  Rules 3 and 4 only apply to built-in kinds. An app's own kind may use their fields for anything.
    Rule 6.  An entry of a built-in kind must not change or evade an `address_guard` in `defaults`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from urllib.parse import parse_qsl

from pydrm.core.state.records.capabilities import REQUEST_HOOK, Capabilities
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import InvalidResource
from pydrm.handlers.fields.reader import FieldReader
from pydrm.handlers.fields.route import CLIENT_CERTIFICATE, tls_files
from pydrm.handlers.fields.table import has_field
from pydrm.handlers.fields.template import FIELD_PREFIX, TemplateError, TemplateValues, in_url, template_parts
from pydrm.handlers.redis.server import MAY_HOLD_SECRETS, RedisAddress
from pydrm.sources.http.secret import names_secret

# The start of a URL, up to its path.
_SERVER = re.compile(r"(?:[^/?#]*://)?[^/?#]*")
_WORD = re.compile(r"[A-Za-z0-9_-]+")

# Stands for a value that only the holder knows, such as a secret.
_UNKNOWN = "unknown.invalid"


def chosen_server(resource: Resource, defaults: Mapping[str, Json], *, is_built_in: bool) -> str:
    """
    Return the field with which *resource* chooses the server that receives secrets from *defaults*, or "".

    Raises:
        InvalidResource: It changes the server in a way that rule 2 forbids.
    """
    inherits = any(names_secret(value) and resource.get(name) == value for name, value in defaults.items())
    return _changed_server(resource, defaults) if inherits or (is_built_in and _client_key(resource)) else ""


def chosen_for_hook(resource: Resource, defaults: Mapping[str, Json], nodes: Collection[Capabilities]) -> str:
    """
    Return the field with which *resource* chooses a hook, or the server that receives its credentials, or "".

    Raises:
        InvalidResource: Rule 2 or 4 forbids that choice.
    """
    field = "on_connect" if has_field(resource.kind, "on_connect") else "on_request"
    name = resource.get(field)
    if not name or not isinstance(name, str) or not has_field(resource.kind, field):
        return ""
    try:
        if name != defaults.get(field):
            message = "names a hook, which requires allow_secrets on the source, or that hook in its `defaults`"
            raise InvalidResource(message, resource=resource.id, field=field)
        return _changed_server(resource, defaults)
    except InvalidResource as error:
        registered = name if field == "on_connect" else REQUEST_HOOK + name
        if resource.kind != "websocket" and any(registered in node.hooks for node in nodes):
            raise
        return error.field or field


def check_hook_use(resource: Resource, source: Resource, nodes: Collection[Capabilities]) -> None:
    """Raise InvalidResource if rule 4 rejects *resource* by now. Its hook may not have existed when it was added."""
    defaults = source.get("defaults")
    if not source.get("allow_secrets"):
        chosen_for_hook(resource, defaults if isinstance(defaults, Mapping) else {}, nodes)


def check_client_key(resource: Resource, defaults: Mapping[str, Json]) -> None:
    """Raise InvalidResource if *resource* uses the key of a client certificate that *defaults* does not name."""
    in_query = dict(parse_qsl(str(defaults.get("url")).partition("?")[2]))
    given = (defaults.get("tls_key"), in_query.get("ssl_keyfile", in_query.get("ssl_certfile")))
    if _client_key(resource) not in ("", *given):
        raise InvalidResource("refers to a secret, which requires allow_secrets", resource=resource.id, field="tls_key")


def check_address_guard(resource: Resource, defaults: Mapping[str, Json]) -> None:
    """Raise InvalidResource if *resource* breaks rule 6."""
    if (guard := defaults.get("address_guard")) is None or guard is False:
        return
    bypasses = {
        # The invalid value 0 is a guard, although it equals False.
        "address_guard": repr(resource.get("address_guard")) != repr(guard),
        # The address of a proxy is not checked.
        "proxy": _chooses_proxy(resource, defaults),
        "kind": not has_field(resource.kind, "address_guard"),
    }
    for field in filter(bypasses.get, bypasses):
        message = "would bypass the address_guard in `defaults`, which requires allow_secrets"
        raise InvalidResource(message, resource=resource.id, field=field)


def _chooses_proxy(resource: Resource, defaults: Mapping[str, Json]) -> bool:
    """Return whether *resource* sets `proxy`, or chooses its server with a template value."""
    try:
        return resource.get("proxy") != defaults.get("proxy") or bool(_chosen_in("proxy", resource, defaults))
    except InvalidResource:
        return True


def _changed_server(resource: Resource, defaults: Mapping[str, Json]) -> str:
    """Apply rules 1 and 2 to a resource that has credentials."""
    if resource.get("url") != defaults.get("url"):
        return "url"
    if resource.get("proxy") not in (None, defaults.get("proxy")):
        raise _redirects(resource, "proxy")
    if _host_headers(resource.get("headers")) not in ([], _host_headers(defaults.get("headers"))):
        raise _redirects(resource, "headers")
    chosen = [_chosen_in(field, resource, defaults) for field in ("url", "proxy")]
    return next(filter(None, chosen), "")


def _client_key(resource: Resource) -> str:
    if resource.kind in ("redis_stream", "redis_pubsub"):
        return RedisAddress.of(FieldReader.of(resource, may_hold_secrets=MAY_HOLD_SECRETS)).route.tls_key
    return tls_files(resource, CLIENT_CERTIFICATE).get("tls_key", "")


def _chosen_in(url_field: str, resource: Resource, defaults: Mapping[str, Json]) -> str:
    """Return the field of *resource* that is the host or port in its *url_field*, or "". Raises InvalidResource."""
    template, is_proxy = resource.get(url_field), url_field == "proxy"
    try:
        pieces = _pieces(template, resource, defaults, is_proxy) if isinstance(template, str) else []
    except TemplateError:
        # A custom kind's url need not be a template.
        return ""
    before, chosen, is_fixed = "", "", True
    for index, (text, field) in enumerate(pieces):
        if _server(before) != before:
            break
        if field:
            # The parts of the server that `defaults` has on either side of the value.
            left = before.rpartition("://")[2].rpartition("@")[2]
            right = _server(before + "".join(later for later, own in pieces[index:] if not own))[len(before) :]
            in_login = "@" in right
            ends_host = not right or (right.startswith(":") and not right.startswith("://") and not in_login)
            if ends_host and (not left or left.endswith(".")):
                return field
            if not right and left.endswith(":") and _server(text).isdecimal():
                chosen = field
            elif text[:1] in ("", "/", "?", "#") and (not text or not right or (is_fixed and left and not in_login)):
                pass  # the value starts the path
            elif before == _UNKNOWN and _WORD.fullmatch(_server(text)):
                # The secret may or may not end with a "/".
                chosen = field
            elif ends_host:
                # A numbered host in the local network, such as "feed{number}".
                if not (text.isdecimal() and "." not in left and ":" not in left):
                    raise _redirects(resource, field)
            elif any(character in text for character in ("/?#\\" if in_login else "/?#\\@,")):
                raise _redirects(resource, field)
            elif "[" in text and not in_login and not right.startswith(","):
                # Older patch releases of Python ignore the rest of a host beside brackets.
                raise _redirects(resource, field)
            is_fixed = False
        before += text
    return chosen


def _pieces(template: str, resource: Resource, defaults: Mapping[str, Json], is_proxy: bool) -> list[tuple[str, str]]:
    """Return the rendered pieces of *template*, each with the field of the entry that it comes from, or ""."""
    values = TemplateValues(resource, node="node", token=1, validates=True)
    flat = {**resource.fields, "id": resource.id, "kind": resource.kind}
    pieces = []
    for literal, name in template_parts(template):
        pieces.append((literal, ""))
        if name is None:
            continue
        if name == "checkpoint" and name not in flat:
            name = f"{FIELD_PREFIX}checkpoint_start"
        field = name.removeprefix(FIELD_PREFIX)
        text = in_url(name, values[name], "") if name in values else "" if "checkpoint" in name else _UNKNOWN
        if is_proxy and name == "id":
            text = resource.id  # `proxy_setting` doesn't percent-encode it
        pieces.append((text, field if field in flat and flat[field] != defaults.get(field) else ""))
    return pieces


def _server(url: str) -> str:
    found = _SERVER.match(url)
    return found[0] if found else ""


def _host_headers(headers: Json) -> list[Json]:
    return [value for name, value in headers.items() if name.lower() == "host"] if isinstance(headers, dict) else []


def _redirects(resource: Resource, field: str) -> InvalidResource:
    message = "would send the secrets in `defaults` to another server, which requires allow_secrets"
    return InvalidResource(message, resource=resource.id, field=field)
