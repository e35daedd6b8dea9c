"""Strict, lenient and new fields of the built-in kinds."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from typing import Any

import pytest

from pydrm import InvalidResource, Resource, ResourceManager, Websocket
from pydrm.handlers.fields.reader import FieldReader, duration, whole_number
from pydrm.handlers.fields.table import _KINDS, Field, FieldTable, built_in_fields, is_in_template
from pydrm.handlers.http_poll.kind import HttpPollKind
from pydrm.handlers.redis.pubsub import RedisPubsubKind
from pydrm.handlers.redis.stream import RedisStreamKind
from pydrm.handlers.webhook.kind import WebhookKind
from pydrm.handlers.websocket.kind import WebsocketKind

URL = "ws://feed.example/"

# These are arguments of `Websocket`, declared here as if they were new.
NEW = FieldTable(max_age=Field(duration(None, 60), "max_age_s"), queue=Field(whole_number(16, 1, 100)))


def plain(**fields: Any) -> Resource:
    return Resource("r", kind="websocket", **{"url": URL, **fields})


def typed(**fields: Any) -> Resource:
    return Websocket("r", **{"url": URL, **fields})


@pytest.mark.parametrize("make", [plain, typed])
def test_a_released_lenient_field_is_kept_and_ignored_with_a_clear_warning(make, caplog):
    builder = ResourceManager(cluster="orders", node="a")._builder

    definition = builder.definition(make(max_age=-5))

    assert caplog.messages == ["ignoring max_age=-5: expected a duration of up to 30 days resource=r"]
    assert definition == builder.definition(plain(max_age=-5)) != builder.definition(plain())


@pytest.mark.parametrize("make", [plain, typed])
def test_a_strict_field_is_always_rejected(make):
    with pytest.raises(InvalidResource, match="idle_timeout"):
        ResourceManager(cluster="orders", node="a")._builder.validate(make(idle_timeout=-5))


@pytest.mark.parametrize("make", [plain, typed])
def test_a_new_field_with_a_valid_value_is_read(make):
    assert NEW.read(FieldReader(make(max_age="10s", queue=3.0))) == {"max_age_s": 10, "queue": 3}
    assert NEW.warning(make(max_age="10s", queue=3.0)) == ""


@pytest.mark.parametrize(
    ("fields", "error", "warning"),
    [
        ({"max_age": -5}, "must be a duration", "ignoring max_age=-5: expected a duration of up to 60 seconds"),
        ({"max_age": 5, "url": URL + "{max_age}"}, "template value", ""),
    ],
)
def test_a_new_field_is_strict_in_the_typed_class_and_lenient_in_a_plain_resource(fields, error, warning):
    with pytest.raises(InvalidResource, match=error) as rejected:
        NEW.read(FieldReader(typed(**fields)))

    assert rejected.value.field == "max_age"
    assert NEW.read(FieldReader(plain(**fields))) == {"max_age_s": None, "queue": 16}
    assert NEW.warning(plain(**fields)) == warning


@pytest.mark.parametrize(
    ("kind", "strict", "lenient"),
    [
        (WebsocketKind, 19, {"on_connect", "max_age", "text_ping", "text_ping_every", "text_pongs"}),
        (HttpPollKind, 14, {"max_fresh", "proxy", "tls_ca"}),
        (WebhookKind, 10, {"proxy", "tls_ca"}),
        (RedisStreamKind, 8, set()),
        (RedisPubsubKind, 9, set()),
    ],
)
def test_only_released_fields_are_marked_strict_or_lenient(kind, strict, lenient):
    """Declare a new field with `Field(...)` instead of changing this list."""
    assert len(kind.table.strict) == strict
    assert {name for name, field in kind.table.rows.items() if field.lenient == "always"} == lenient


@pytest.mark.parametrize("fields", [{"max_age": "2h"}, {"max_age": -5, "idle_timeout": "10s"}])
def test_a_new_field_stays_strict_after_add_converts_a_duration(fields, monkeypatch):
    monkeypatch.setitem(WebsocketKind.table.rows, "max_age", NEW.rows["max_age"])
    builder = ResourceManager(cluster="orders", node="a")._builder

    builder.validate(plain(**fields))
    with pytest.raises(InvalidResource, match="'max_age': must be a duration"):
        builder.validate(typed(**fields))


@pytest.mark.parametrize("kind", _KINDS)
def test_exactly_the_fields_that_a_kind_renders_count_as_templates(kind):
    rows = ResourceManager(cluster="c", node="a")._kinds.get(kind.KIND).table.rows

    def is_rendered(name):
        values = defaultdict(str)
        for value in ("{own}", {"Name": "{own}"}):
            with contextlib.suppress(ValueError):
                rows[name].read(value, values)
        return "own" in values

    counted = {
        name for name in built_in_fields() if is_in_template(Resource("r", kind=kind.KIND, **{name: "{own}"}), "own")
    }

    assert counted == set(filter(is_rendered, rows))


def test_templates_that_do_not_mention_an_option_are_not_parsed(monkeypatch):
    parsed = []
    monkeypatch.setattr("pydrm.handlers.fields.template.names_in", lambda text: parsed.append(text) or [])

    assert not is_in_template(Resource("r", kind="websocket", subscribe=["{id}"], max_age=60), "max_age")
    assert parsed == []
