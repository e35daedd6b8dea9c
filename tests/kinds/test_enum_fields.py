"""In every field of every kind, an enum's member makes the same definition as its value, on a node and as JSON."""

import json

import pytest
from msgspec.structs import replace

import pydrm
from pydrm import HttpPoll, InvalidResource, Resource, Webhook, Websocket
from pydrm.kinds.described import DescribedResource, fields_of
from tests.enum_members import as_members, as_subclasses
from tests.released.definitions import RESOURCES, SECRET, manager_of_all_kinds

EXPORTED = [getattr(pydrm, name) for name in pydrm.__all__]
TYPED = {one.KIND: one for one in EXPORTED if isinstance(one, type) and issubclass(one, DescribedResource)}
ROUTE = {"tls_ca": "/ca.pem", "tls_cert": "/a.pem", "tls_key": "/a.key", "proxy": "http://proxy.example.com"}
COMMON = {"requires": {"zone": "eu"}, "apart": "feeds", "weight": 2, "budget": "api"}
GUARD = {"address_guard": ["10.0.0.0/8"]}
SAMPLES = RESOURCES + [
    resource.to_dict()
    for resource in (
        Websocket("r", url="{base}/feed", values={"base": "wss://example.com"}, close_code=1000, **GUARD, **COMMON),
        Websocket("r", url="wss://example.com:{port}", subscribe={"n": "{number:port}"}, values={"port": 81}, **ROUTE),
        HttpPoll("r", url="https://example.com", interval="5m", max_fresh=5, on_request="sign", **ROUTE),
        Webhook("r", url="https://example.com", topics="a", secret=SECRET, retry_schedule=["5m"], **ROUTE),
    )
]


@pytest.fixture
def define(caplog):
    """Return a function that gives the definition of a resource, and the warnings about it."""
    builder = manager_of_all_kinds()._builder

    def define(resource):
        caplog.clear()
        builder._warnings.clear()
        builder._raw.clear()
        return builder.definition(resource), caplog.messages

    return define


@pytest.mark.parametrize("kind", TYPED)
def test_samples_have_every_field(kind):
    assert {name for flat in SAMPLES if flat["kind"] == kind for name in flat} >= fields_of(TYPED[kind])


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize("form", [as_members, as_subclasses], ids=["enum", "sub"])
@pytest.mark.parametrize("kind", sorted({flat["kind"] for flat in SAMPLES}))
def test_member_acts_like_its_value(define, kind, form):
    for flat in (flat for flat in SAMPLES if flat["kind"] == kind):
        expected = define(Resource.from_dict(flat))
        for name, value in flat.items():
            resource = Resource.from_dict({**flat, name: form(value)})
            definition, warnings = define(resource)
            if form is as_members and name in ("url", "account") and expected[0].group and "budget" not in flat:
                # These keep the group that they have always had.
                assert definition.group == {"url": "", "account": "account Choice.ONE"}[name]
                assert f"out of the budget group {expected[0].group!r}" in warnings.pop()
                definition = replace(definition, group=expected[0].group)

            assert (definition, warnings) == expected, (flat["id"], name)
            assert define(Resource.from_dict(json.loads(json.dumps(resource.to_dict())))) == expected


def test_typed_class_rejects_a_member_like_its_value(define):
    with pytest.raises(InvalidResource, match=r"'r', field 'accept_statuses'.*\['404'\]"):
        define(HttpPoll("r", url="https://example.com", interval=5, accept_statuses=as_members(["404"])))


def test_member_that_is_only_valid_by_its_name_is_accepted_with_a_warning(define):
    fields = {"url": "wss://example.com", "headers": {"X-City": "{city}"}}
    with pytest.raises(InvalidResource):
        define(Websocket("r", values={"city": "Köln"}, **fields))

    _, warnings = define(Websocket("r", values={"city": as_members("Köln")}, **fields))

    assert warnings == ["the field 'headers' is invalid with the values of its enum members resource=r"]


def test_hooks_of_a_custom_kind_may_rely_on_members(caplog):
    class Hooks:
        def open(self, hold): ...

        def close(self, hold): ...

        def group(self, resource):
            return resource["region"].value

        validate = group

    drm = manager_of_all_kinds()
    drm.handler("mine", Hooks())

    assert drm._builder.definition(Resource("r", kind="mine", region=as_members("eu"))).group == "eu"
    assert caplog.messages == []
