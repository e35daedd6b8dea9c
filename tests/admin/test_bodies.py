"""Properties of the parsers of request bodies: valid ones survive a round trip, and others raise documented errors."""

import asyncio
import json
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pydrm import Resource
from pydrm.admin.requests import bodies
from pydrm.errors import ConfigurationError, InvalidResource

SCHEMAS = [
    one for one in map(vars(bodies).get, bodies.__all__) if isinstance(one, type) and issubclass(one, msgspec.Struct)
]

TEXT = st.text('a1"\\{},é\n', max_size=5)
JSON = TEXT | st.integers(-(2**63), 2**63 - 1) | st.sampled_from([None, True, 2.5, [], ["a", [1]], {"id": {"id": 1}}])
# By the type of a field, or by the first of its types.
VALID = {str: TEXT, bool: st.booleans(), int: st.integers(0, 9), float: st.just(2.5), bytes: st.binary(max_size=4)}
VALID |= {list[str]: st.lists(TEXT, max_size=2), list[int]: st.lists(VALID[int], max_size=2), Any: JSON}
ODD = JSON | st.sampled_from([2**64, 10**400, float("nan"), "\ud800", "\0", "YQ=", -1])
DAMAGE = st.sampled_from([b"", b'"', b",", b"}", b"[" * 5000, b"\xff", b"\\ud800", b"e999", b'"id": "b", '])
RESOURCES = st.lists(
    st.fixed_dictionaries(
        {"id": st.text("ab0é", min_size=1, max_size=3), "kind": st.just("idle")},
        optional={"weight": st.integers(1, 9), "overlap": st.booleans(), "color": JSON},
    ),
    max_size=3,
)


@pytest.fixture(scope="module")
def runner() -> Iterator[asyncio.Runner]:
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        yield runner


def request_of(data: bytes, content_type: str = "application/json") -> Any:
    """Return a request whose body arrives in two chunks."""
    chunks = filter(None, (data[:7], data[7:]))

    async def readany() -> bytes:
        return next(chunks, b"")

    return SimpleNamespace(content=SimpleNamespace(readany=readany), content_type=content_type)


def instances_of(schema: type[msgspec.Struct]) -> st.SearchStrategy[msgspec.Struct]:
    types = {field.name: field.type for field in msgspec.structs.fields(schema)}
    return st.builds(
        schema, **{name: VALID[kind if kind in VALID else kind.__args__[0]] for name, kind in types.items()}
    )


def damaged(data: bytes, at: int, damage: bytes) -> bytes:
    at %= len(data) + 1
    return data[:at] + damage + data[at:]


def body_of(resources: list[dict[str, Any]], content_type: str) -> bytes:
    return (
        "\n".join(map(json.dumps, resources)) if content_type in bodies.LINES_TYPES else json.dumps(resources)
    ).encode()


INSTANCES = st.one_of(map(instances_of, SCHEMAS))
CONTENT_TYPES = st.sampled_from(["application/json", *bodies.LINES_TYPES])
ENCODINGS = st.sampled_from(["utf-8", "utf-8-sig", "utf-16"])


@pytest.mark.costly
@given(INSTANCES, ENCODINGS)
@settings(max_examples=30)
def test_body_survives_a_round_trip(runner: asyncio.Runner, sent: msgspec.Struct, encoding: str):
    request = request_of(msgspec.json.encode(sent).decode().encode(encoding))

    assert runner.run(bodies.body(request, type(sent), "{...}")) == sent


@given(INSTANCES, ODD, st.integers(0, 60), st.just(b"") | DAMAGE)
@settings(max_examples=30)
def test_changed_body_is_read_or_its_error_shows_the_form(
    runner: asyncio.Runner, valid: msgspec.Struct, value: object, at: int, damage: bytes
):
    fields = msgspec.to_builtins(valid)
    fields[[*fields, "unknown"][at % (len(fields) + 1)]] = value
    request = request_of(damaged(json.dumps(fields).encode(), at, damage))

    try:
        result = runner.run(bodies.body(request, type(valid), "{...}"))
    except ConfigurationError as error:
        result = str(error)

    assert result.startswith("the body must be {...}: ") if isinstance(result, str) else "unknown" not in fields


@given(RESOURCES, CONTENT_TYPES, ENCODINGS)
@settings(max_examples=30)
def test_resources_survive_a_round_trip(runner: asyncio.Runner, sent: list[Any], content_type: str, encoding: str):
    data = body_of(sent, content_type).decode().encode(encoding)

    assert runner.run(bodies.resources_in(request_of(data, content_type))) == [*map(Resource.from_dict, sent)]
    assert bodies.definitions(content_type, data) == sent


@given(
    RESOURCES,
    st.sampled_from(["id", "kind", "weight", "color"]),
    ODD,
    CONTENT_TYPES,
    st.integers(0, 99),
    st.just(b"") | DAMAGE,
)
@settings(max_examples=30)
def test_changed_resources_are_all_read_or_rejected(
    runner: asyncio.Runner, valid: list[Any], name: str, value: object, content_type: str, at: int, damage: bytes
):
    sent = [*valid, {"id": "last", "kind": "idle", name: value}]
    data = damaged(body_of(sent, content_type), at, damage)

    try:
        found = runner.run(bodies.resources_in(request_of(data, content_type)))
    except ConfigurationError, InvalidResource:
        return

    assert found == [*map(Resource.from_dict, bodies.definitions(content_type, data))]
    assert len(found) == len(sent)
