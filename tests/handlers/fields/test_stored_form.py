"""Durations and integers are stored in a form that every holder reads."""

from typing import get_args, get_type_hints

import pytest

from pydrm import HttpPoll, HttpStream, InvalidResource, RedisPubsub, RedisStream, Resource, Webhook, Websocket
from pydrm.engine import resource_of
from pydrm.handlers.fields.stored_form import CONVERSIONS
from pydrm.handlers.fields.table import changed_fields, number_fields
from pydrm.kinds.described import CommonFields
from tests.scenarios.compatibility.definitions import RESOURCES, manager_of_all_kinds

DURATIONS = sorted(
    CONVERSIONS.keys()
    - {"checkpoint_lookback", "count", "give_up_after", "max_bytes", "max_pages", "max_size", "priority", "queue"}
)


def stored(**flat):
    return resource_of(manager_of_all_kinds()._builder.definition(Resource.from_dict(flat)))


def test_number_fields_stay_the_same():
    """They decide whether two definitions are equal, and how a source reads its list. Only add new fields."""
    assert number_fields() == {
        *("close_code", "count", "give_up_after", "max_bytes", "max_pages", "max_size", "priority", "queue", "weight"),
        *("disable_after", "idle_timeout", "interval", "jitter", "max_age", "max_fresh", "max_wait", "open_timeout"),
        *("ping_interval", "ping_timeout", "text_ping_every", "timeout", "checkpoint_lookback"),
    }


def test_every_number_of_a_built_in_kind_is_a_number_field():
    numbers = set()
    for kind in (Websocket, HttpPoll, HttpStream, RedisStream, RedisPubsub, Webhook):
        for name, hint in (get_type_hints(kind.__init__) | get_type_hints(CommonFields)).items():
            if {int, float} & {hint, *get_args(hint)}:
                numbers.add(name)

    # A position may be a number, but 1 and 1.0 are different text in a URL.
    assert numbers - {"checkpoint_start"} == number_fields()


@pytest.mark.parametrize("name", DURATIONS)
def test_every_duration_takes_several_units(name):
    given, seconds = (["0m0s250ms", "1s"], [0.25, "1s"]) if name == "retry_schedule" else ("0m0s250ms", 0.25)
    by_kind = {flat["kind"]: flat for flat in RESOURCES if name in flat}

    assert by_kind
    for flat in by_kind.values():
        assert stored(**flat | {name: given})[name] == seconds


@pytest.mark.parametrize(
    ("name", "given", "kept"),
    [
        ("max_age", "1h", "1h"),
        ("max_age", 60.0, 60.0),
        ("close_code", 1000.0, 1000.0),
        ("open_timeout", "1m", 60),
        ("open_timeout", 60.0, 60.0),
        ("idle_timeout", "off", "off"),
        ("queue", 5.0, 5),
        ("interval", "1m", "1m"),  # the app's own value
    ],
)
def test_stored_form_of_a_value_never_changes(name, given, kept):
    """Otherwise an upgrade would reopen the resource."""
    assert repr(stored(id="r", kind="websocket", url="wss://feed.example/", **{name: given})[name]) == repr(kept)


@pytest.mark.parametrize("value", ["30", "soon", "1m30"])
def test_string_without_a_unit_is_rejected(value):
    with pytest.raises(InvalidResource, match="field 'interval': must be a number of seconds"):
        stored(id="r", kind="http_poll", url="https://api.example/", interval=value)


@pytest.mark.parametrize(
    "fields",
    [
        {"kind": "websocket", "url": "wss://feed.example/", "max_age": "1h30m", "open_timeout": "5s", "queue": 2.0},
        {"kind": "webhook", "url": "https://a.example/", "topics": "a", "on_request": "a", "retry_schedule": ["1m5s"]},
        {"kind": "source.file", "path": "/feeds.json", "poll": "5s", "keep_checkpoints": "1h30m"},
    ],
)
def test_conversion_is_not_a_change(fields):
    assert changed_fields(stored(id="r", **fields), Resource("r", **fields)) == []
