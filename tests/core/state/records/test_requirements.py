"""A resource's requirements are derived from its definition, whichever version wrote it."""

import pytest

from pydrm.core.codec import definition_of
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.requirements import Requirements, has_address_guard, requirements_of
from pydrm.core.state.records.resource import Resource


def needs(kind: str, **fields: object) -> Requirements:
    return requirements_of(definition_of(Resource("r", kind=kind, **fields)))


def test_a_websocket_needs_its_callback_and_its_hook():
    wanted = needs("websocket", url="ws://x", on_message="trades", on_connect="login", headers={"on_message": "x"})

    assert wanted == Requirements("websocket", callbacks=("trades",), hooks=("login",))


def test_a_poll_needs_both_callbacks():
    assert needs("http_poll", on_response="b", on_change="a", on_message="x") == Requirements("http_poll", ("a", "b"))


def test_callback_field_names_are_ignored_in_custom_kinds():
    assert needs("mqtt", on_message="trades", on_connect="login") == Requirements("mqtt")


def test_label_requirements_apply_to_every_kind():
    assert needs("mqtt", requires={"region": "eu", "disk": "ssd"}).labels == (("disk", "ssd"), ("region", "eu"))


@pytest.mark.parametrize("value", ["eu", ["region"], {"region": 1}, {"": "eu"}, {"region": ""}, 7, True, {}])
def test_unrelated_requires_field_adds_no_requirements(value: object):
    """An app may have had a field of this name before it had a meaning."""
    assert needs("mqtt", requires=value) == Requirements("mqtt")


def test_undecodable_fields_add_no_requirements():
    assert requirements_of(Definition("r", "websocket", b"\xc1")) == Requirements("websocket")


@pytest.mark.parametrize(
    ("kind", "fields", "is_guarded"),
    [
        ("websocket", {"address_guard": True}, True),
        ("websocket", {"address_guard": False}, False),
        ("websocket", {}, False),
        ("mqtt", {"address_guard": True}, False),
        ("source.http", {"defaults": {"address_guard": True}}, True),
        ("source.http", {}, False),
        ("http_poll", {"address_guard": True, "defaults": {}}, True),
    ],
)
def test_address_guard_of_a_resource_or_of_the_defaults_of_a_source_is_found(kind: str, fields: dict, is_guarded: bool):
    """An older node would ignore it, so such a definition waits for the upgrade."""
    assert has_address_guard(kind, fields) is is_guarded
