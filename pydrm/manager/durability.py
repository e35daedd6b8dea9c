"""
What a single node without `data_dir` may hold.

Such a node loses its state at each restart. Unless the app has accepted that with ":memory:", it rejects the resources
whose definitions ask for a position or events to be kept. Other resources may save a position too, as a stream whose
server sends event ids does. That only shows while they run, so the node reports those positions when it stops.
"""

from pydrm.config.config import Config
from pydrm.core.state.records.definitions import SOURCE_PREFIX, Definition
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.state import State
from pydrm.errors import InvalidResource
from pydrm.handlers.fields.table import fields_in_templates, has_field
from pydrm.handlers.fields.template import NUMBER_PREFIX

_PLACEHOLDERS = frozenset({"checkpoint", f"{NUMBER_PREFIX}checkpoint"})
_DURABLE_KINDS = ("webhook", "redis_stream")


def forgets_state(config: Config) -> bool:
    """Return whether the cluster's state ends with this process, although the app hasn't asked for that."""
    return config.role != "worker" and config.data_dir is None and not config.is_given("data_dir")


def may_be_durable(definition: Definition) -> bool:
    """Return False if `reject_durable` is sure to accept *definition*. Much faster than parsing its templates."""
    fields = definition.fields
    return definition.kind in _DURABLE_KINDS or b"checkpoint" in fields or b"next_request" in fields


def reject_durable(resource: Resource) -> None:
    """Raise InvalidResource if *resource* asks for a position or events to be kept."""
    if field := _durable_field(resource):
        message = 'needs data_dir, or each restart loses its position or events; to accept that, set it to ":memory:"'
        raise InvalidResource(message, resource=resource.id, field=field)


def with_positions(state: State) -> list[str]:
    """Return the resources that have saved a position. Sources and the accepted polls have none that matters."""
    records = (state.records.get(checkpoint.resource) for checkpoint in state.checkpoints.values())
    definitions = (record.definition for record in records if record is not None)
    return sorted(one.id for one in definitions if one.kind != "http_poll" and not one.kind.startswith(SOURCE_PREFIX))


def _durable_field(resource: Resource) -> str:
    if resource.kind in _DURABLE_KINDS:
        return "kind"
    for name in ("checkpoint_field", "next_request"):
        if has_field(resource.kind, name) and resource.get(name):
            return name
    # A callback may note the checkpoint instead. A field of that name is an ordinary template value.
    may_resume = has_field(resource.kind, "checkpoint_field") and "checkpoint" not in resource.fields
    if may_resume and not _PLACEHOLDERS.isdisjoint(fields_in_templates(resource)):
        return "checkpoint"
    return ""
