"""
`remark`: a warning for people about a definition that its kind accepts.

`add` has always taken fields of any name, as values for templates and callbacks. So a field that was probably meant
otherwise is not refused. A warning names it when the resource is added, and so does the detail while it is open.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache

from pydrm.core.state.records.resource import Resource
from pydrm.handlers.fields.template import is_in_template
from pydrm.kinds.described import DescribedResource, fields_of
from pydrm.kinds.http_poll import HttpPoll
from pydrm.kinds.redis import RedisPubsub, RedisStream
from pydrm.kinds.webhook import Webhook
from pydrm.kinds.websocket import Websocket

_KINDS: tuple[type[DescribedResource], ...] = (Websocket, HttpPoll, RedisStream, RedisPubsub, Webhook)


def remark(resource: Resource, problems: Iterable[str] = ()) -> str:
    """
    Return *problems*, and a sentence for each field that *resource* has and only other kinds read; "" for nothing.

    A field that stands in a template of *resource* is a value, whatever its name.
    """
    foreign = _fields_of_others(resource.kind)
    sentences = [*problems]
    if not foreign.keys().isdisjoint(resource.fields):
        sentences += [
            f"{name!r} is a field of {foreign[name]} and not of {resource.kind}, which ignores it"
            for name in resource.fields
            if name in foreign and not is_in_template(resource, name)
        ]
    return "; ".join(sentences)


@cache
def _fields_of_others(kind: str) -> Mapping[str, str]:
    """Return the fields that the kind named *kind* does not have, each with the name of a kind that has it."""
    own = next((fields_of(described) for described in _KINDS if kind == described.KIND), frozenset())
    # In reverse, so that the first kind counts.
    return {name: described.KIND for described in reversed(_KINDS) for name in fields_of(described) if name not in own}
