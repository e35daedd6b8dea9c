"""
`DefinitionBuilder`: checks the resources that `add` gets, and makes the definitions that the cluster keeps.
"""

from __future__ import annotations

import asyncio
import difflib
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache

from pydrm.agent.handles.kind import Grouped, Kind, Kinds
from pydrm.agent.reports.truncation import encodable, shown
from pydrm.config.budget_limits import checked_group
from pydrm.core.decide.protocol import in_force
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.requirements import labels_of
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.state import State
from pydrm.engine import definition_of
from pydrm.errors import ConfigurationError, InvalidResource
from pydrm.handlers.built_in import BUILT_IN
from pydrm.handlers.fields.reader import COMMON_FIELDS
from pydrm.handlers.fields.template import names_in
from pydrm.system.log import event, get_logger
from pydrm.text.confusables import remark_on_id
from pydrm.text.doc_pages import see
from pydrm.text.parsing import duration_s, whole

logger = get_logger(__name__)

# The bounds of one command. It must fit into an entry of the log, and be applied fast enough not to delay others: on a
# busy machine a renewal behind four commands of 500 resources comes too late for the lease.
PART_DEFINITIONS_MAX = 200
PART_BYTES_MAX = 256 * 1024

# The size of a definition in a command without its id, kind and fields: the names of its members, and some spare.
DEFINITION_OVERHEAD_BYTES = 64

# How many resources are checked before the loop has its next turn: some milliseconds' worth.
TURN_DEFINITIONS_MAX = 50

PRIORITY_MAX = 1_000_000

# How many different remarks on definitions are remembered, so as to log each once.
REMARKS_MAX = 1000

# The similarity, by `difflib`, from which a name counts as a misspelt other one.
SLIP_RATIO = 0.8

# The kinds whose field `url` may have fields of the resource in it.
URL_TEMPLATE_KINDS = ("websocket", "http_poll")

_SPECIAL_IN_URL = frozenset("&#%+")


class DefinitionBuilder:
    """
    Each method raises InvalidResource, with the field, for a resource that does not fit its kind.

    Args:
        state: Returns the state of the cluster; None while the node does not run.
    """

    def __init__(self, kinds: Kinds, state: Callable[[], State | None] = lambda: None) -> None:
        self._kinds = kinds
        self._state = state
        # The fields that a warning has named.
        self._raw: set[str] = set()
        self._remarks: set[str] = set()

    def validate(self, resource: Resource) -> None:
        """Check *resource*: its kind must have a handler on this node, which must accept its fields."""
        self.definition(resource)

    def definition(self, resource: Resource) -> Definition:
        """Check *resource* as `validate` does; return the definition that the cluster keeps."""
        if not isinstance(resource, Resource):
            raise _no_resource(resource)
        kind = self._kinds.get(resource.kind)
        if kind is None:
            registered = ", ".join(self._kinds)
            message = f"no handler is registered for {resource.kind!r} (registered: {registered}); {see('handlers')}"
            raise InvalidResource(message, resource=resource.id, field="kind")
        interfaces = self._kinds.interfaces(resource.kind)
        _refuse_slips(resource, interfaces.fields)
        resource = _validated(resource, kind)
        if (state := self._state()) is not None:
            self._look_at_id(resource, state)
        self._warn_of_raw_values(resource)
        self._warn_of(self._kinds.remark_on(resource), resource)
        self._warn_of(_remark_on_requires(resource), resource)
        if not isinstance(resource.get("apart", ""), str):
            self._warn_of("the field `apart` is no text, and keeps nothing apart", resource)
        topics = interfaces.subscriber.topics(resource) if interfaces.subscriber is not None else ()
        group = _group(resource, interfaces.grouped)
        return definition_of(resource, topics=topics, group=group)

    def _look_at_id(self, resource: Resource, state: State) -> None:
        """Refuse an id that older nodes cannot add again. Warn if people take it for that of another resource."""
        # Before the node has joined, the protocol is unknown.
        if not resource.id.isprintable() and state.settings is not None and not in_force(state.settings, 2):
            message = "has characters that older nodes refuse. `pydrm upgrade` tells when all nodes can have them"
            raise InvalidResource(message, resource=resource.id, field="id")
        if resource.id not in state.records:
            self._warn_of(remark_on_id(resource.id, state.records.__contains__), resource)

    def _warn_of(self, remark: str, resource: Resource) -> None:
        """Log *remark* on *resource* unless the same one was logged before: thousands of resources may deserve it."""
        if remark and remark not in self._remarks:
            if len(self._remarks) >= REMARKS_MAX:
                self._remarks.clear()
            self._remarks.add(remark)
            logger.warning("%s", remark, extra=event("resource.remark", resource=resource.id))

    def _warn_of_raw_values(self, resource: Resource) -> None:
        """Log, once for each field, that its value changes the url in which it stands, such as the "&" of "R&D"."""
        url = resource.get("url")
        if resource.kind not in URL_TEMPLATE_KINDS or not isinstance(url, str) or "{" not in url:
            return
        for name in names_in(url):
            value = resource.get(name)
            if name in self._raw or not isinstance(value, str) or _SPECIAL_IN_URL.isdisjoint(value):
                continue
            self._raw.add(name)
            logger.warning(
                "the field %r stands in the url as it is, and its value has one of %s: write {field:%s} if it is text",
                name,
                " ".join(sorted(_SPECIAL_IN_URL)),
                name,
                extra=event("resource.remark", resource=resource.id),
            )

    def parts(self, definitions: Iterable[Definition]) -> Iterator[tuple[Definition, ...]]:
        """See the function `parts`."""
        return parts(definitions)

    async def definitions(self, resources: Iterable[Resource]) -> list[Definition]:
        """
        Check all *resources*, which need different ids; return their definitions.

        Raises:
            InvalidResource: For the first resource that does not fit.
        """
        made: dict[str, Definition] = {}
        for number, resource in enumerate(resources, 1):
            definition = self.definition(resource)
            if resource.id in made:
                raise InvalidResource("is given twice in one call", resource=resource.id, field="id")
            self._warn_of(remark_on_id(resource.id, made.__contains__), resource)
            made[resource.id] = definition
            # Ten thousand resources take tenths of a second; meanwhile the loop must deliver messages of others.
            if number % TURN_DEFINITIONS_MAX == 0:
                await asyncio.sleep(0)
        return list(made.values())


def _no_resource(value: object) -> InvalidResource:
    way_out = "; Resource.from_dict makes one of it" if isinstance(value, dict) else ""
    return InvalidResource(f"must be a Resource, not {value!r}{way_out}", resource=repr(value)[:40], field="id")


def _validated(resource: Resource, kind: Kind) -> Resource:
    """
    Return *resource* as *kind* accepts it: with 10 for "10s" where it wants seconds, and for 10.0 where it wants a
    whole number.

    The cluster keeps the number, which nodes of older versions can read too. A kind of the app's own gets its fields as
    they are: it may take such values, and mean to refuse this one.

    Raises:
        InvalidResource: A field cannot be used.
    """
    while True:
        try:
            _validate_give_up_after(resource)
            _validate_priority(resource)
            kind.validate(resource)
            return resource
        except InvalidResource as error:
            value = resource.get(error.field)
            meant: object = value
            if error.field in COMMON_FIELDS:
                meant = whole(value)
            elif resource.kind in BUILT_IN:
                meant = _seconds(value) if isinstance(value, str) else whole(value)
            if meant is value:
                raise
            before = error
        resource = Resource.from_dict({**resource.to_dict(), before.field: meant})


def _seconds(text: str) -> float | str:
    """Return the seconds in a text with a unit, such as "10s"; any other text as it is."""
    seconds = None if text.strip()[-1:].isdigit() else duration_s(text)
    return text if seconds is None else seconds


def _refuse_slips(resource: Resource, known: frozenset[str]) -> None:
    for name in resource.fields:
        meant = _meant(name, known) if known else ""
        if meant:
            message = f"is unknown to {resource.kind}; did you mean {meant!r}? A field for templates needs another name"
            raise InvalidResource(message, resource=resource.id, field=name)


@lru_cache(maxsize=1024)
def _meant(name: str, known: frozenset[str]) -> str:
    """Return the known field that *name* probably misspells; "" if *name* is known, or resembles none."""
    if name in known or name in COMMON_FIELDS:
        return ""
    return next(iter(difflib.get_close_matches(name, sorted(known), n=1, cutoff=SLIP_RATIO)), "")


def _validate_give_up_after(resource: Resource) -> None:
    value = resource.get("give_up_after", 0)
    if isinstance(value, bool) or not isinstance(value, int) or value < 0:
        message = f"must be a whole number, at least 0, not {value!r}"
        raise InvalidResource(message, resource=resource.id, field="give_up_after")


def _remark_on_requires(resource: Resource) -> str:
    """Tell that `requires` requires nothing; apps may have had a field of this name for a purpose of their own."""
    value = resource.get("requires")
    if value is None or value == {} or labels_of(value) is not None:
        return ""
    if any("{requires}" in text for text in resource.fields.values() if isinstance(text, str)):
        return ""
    return f'the field `requires` is no table of labels, such as {{"region": "eu"}}, and requires nothing: {value!r}'


def _validate_priority(resource: Resource) -> None:
    priority = resource.get("priority", 0)
    if isinstance(priority, bool) or not isinstance(priority, int) or abs(priority) > PRIORITY_MAX:
        message = f"must be a whole number from -{PRIORITY_MAX} to {PRIORITY_MAX}, not {priority!r}"
        raise InvalidResource(message, resource=resource.id, field="priority")


def checked_id(value: object) -> str:
    """
    Return *value* if it can be the id of a resource; the id of a `Resource`.

    Raises:
        ConfigurationError: It is not a string, or not valid Unicode.
    """
    if isinstance(value, Resource):
        return value.id
    if not isinstance(value, str) or encodable(value) != value:
        raise ConfigurationError(f"must be the id of a resource, not {value!r}", field="id")
    return value


def checked_reason(value: object) -> str:
    """
    Return the text *value* as the cluster keeps it: shortened, and with "?" for characters that UTF-8 does not have.

    Raises:
        ConfigurationError: It is not a string.
    """
    if not isinstance(value, str):
        raise ConfigurationError(f"must be a string, not {value!r}", field="reason")
    return shown(value)


def parts(definitions: Iterable[Definition]) -> Iterator[tuple[Definition, ...]]:
    """Cut *definitions* into as few parts as possible, in order; each part fits into one command."""
    part: list[Definition] = []
    part_bytes = 0
    for definition in definitions:
        size = _bytes_of(definition)
        if part and (len(part) == PART_DEFINITIONS_MAX or part_bytes + size > PART_BYTES_MAX):
            yield tuple(part)
            part, part_bytes = [], 0
        part.append(definition)
        part_bytes += size
    if part:
        yield tuple(part)


def _bytes_of(definition: Definition) -> int:
    named = len(definition.id.encode()) + len(definition.kind.encode())
    topics = sum(len(topic.encode()) + 3 for topic in definition.topics)
    return len(definition.fields) + named + topics + len(definition.group.encode()) + DEFINITION_OVERHEAD_BYTES


def _group(resource: Resource, kind: Grouped | None) -> str:
    """Return the group whose budget limits *resource*: its field `budget`, or else the choice of its kind; or ""."""
    has_field = "budget" in resource.fields
    group: object = ""
    if has_field:
        group = resource["budget"]
    elif kind is not None:
        group = kind.group(resource)
    if group == "":
        return ""
    try:
        return checked_group(group, "")
    except ConfigurationError as error:
        raise InvalidResource(str(error), resource=resource.id, field="budget" if has_field else "kind") from None
