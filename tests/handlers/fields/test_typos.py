"""Which names count as a typo of a kind's field, and which as the application's data."""

import asyncio
import difflib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from pydrm import (
    HttpPoll,
    HttpStream,
    InvalidResource,
    RedisPubsub,
    RedisStream,
    Resource,
    ResourceManager,
    Webhook,
    Websocket,
)
from pydrm.cli.main import main
from pydrm.handlers.fields.table import built_in_fields
from pydrm.handlers.fields.typos import intended_field
from pydrm.kinds.described import fields_of
from tests.handlers.webhook.deliveries import SECRET

REQUIRED: dict[Any, dict[str, Any]] = {
    Websocket: {"url": "ws://127.0.0.1:1/"},
    HttpStream: {"url": "http://127.0.0.1:1/"},
    HttpPoll: {"url": "http://127.0.0.1:1/", "interval": 60},
    RedisStream: {"url": "redis://127.0.0.1:1", "streams": "orders"},
    RedisPubsub: {"url": "redis://127.0.0.1:1", "channels": "orders"},
    Webhook: {"url": "http://127.0.0.1:1/", "topics": "#", "secret": SECRET, "allow": ["127.0.0.1/32"]},
}

# Each of these resembles a field.
WORDS = """
    account Account accounts billing_interval change changes channel checkpoint_id close_date code connect counter
    country county court decade delivered delivery_id form formal internal leaders max_players max_rate message
    min_interval open_time order order_id patents protocol readers request response secret_id secure shard share shared
    stars started state stats stream subscribed subscriber subscriber_id subscribers surname teams topic upstream url2
    urls user_name Budget budget_ms height overlay part Priority required weights
"""


def slips(field: str) -> Iterator[str]:
    """Yield *field* with one character dropped, doubled, replaced, or swapped with the next."""
    for at in range(len(field)):
        before, character, after = field[:at], field[at], field[at + 1 :]
        yield from (before + after, before + character * 2 + after, before + "q" + after)
        yield before + after[:1] + character + after[1:]


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("kind", REQUIRED)
def test_ordinary_words_are_accepted_without_a_warning(kind: Any, caplog: pytest.LogCaptureFixture) -> None:
    builder, values = ResourceManager(cluster="c", node="a")._builder, dict.fromkeys(WORDS.split(), "ann")

    typed = builder.definition(kind("r", **REQUIRED[kind], values=values))
    plain = builder.definition(Resource("r", kind=kind.KIND, **REQUIRED[kind], **values))

    assert typed == plain
    assert msgspec.msgpack.decode(typed.fields) == REQUIRED[kind] | values
    assert caplog.text == ""


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("kind", REQUIRED)
def test_a_slip_of_one_character_is_a_typo_if_it_resembles_the_field(kind: Any) -> None:
    """A name that doesn't resemble it, such as `ulr`, has always been accepted, and so must remain."""
    known = fields_of(kind)
    names = {name for field in known for name in slips(field)} - built_in_fields()

    typos = {name for name in names if intended_field(name, known, ())}

    similar = {name for name in names if difflib.get_close_matches(name, known, cutoff=0.8)}
    assert typos <= similar
    assert similar - typos <= {"boy", "shaded", "shared", "star", "stat"}


@pytest.mark.parametrize(
    ("kind", "name", "field"),
    [
        (Websocket, "header", "headers"),
        (Websocket, "Headers", "headers"),
        (Websocket, "onMessage", "on_message"),
        (Websocket, "on-message", "on_message"),
        (Websocket, "checkpoint_key", "checkpoint_field"),
        (Websocket, "max_size_kb", "max_size"),
        (HttpPoll, "timeout_ms", "timeout"),
        (HttpPoll, "interval_s", "interval"),
        (HttpPoll, "intervall", "interval"),
        (HttpPoll, "require", "requires"),
        (HttpPoll, "buget", "budget"),
        (Websocket, "give_up_afer", "give_up_after"),
        (Websocket, "wieght", "weight"),
        (RedisStream, "cuont", "count"),
        (RedisPubsub, "pattern", "patterns"),
    ],
)
def test_typo_is_rejected_unless_a_template_uses_it(kind: Any, name: str, field: str) -> None:
    drm, fields = ResourceManager(cluster="c", node="a"), {**REQUIRED[kind], "values": {name: "0"}}

    with pytest.raises(InvalidResource, match=f"{name!r}.*did you mean {field!r}"):
        drm.validate(kind("r", **fields))

    if name.isidentifier():
        drm.validate(kind("r", **fields | {"url": fields["url"].rstrip("/") + f"/{{{name}}}"}))


def test_name_that_a_template_inserts_as_a_number_is_no_typo() -> None:
    feed = Websocket("r", **REQUIRED[Websocket], subscribe={"n": "{number:header}"}, values={"header": 7})

    ResourceManager(cluster="c", node="a").validate(feed)


def test_every_route_accepts_an_ordinary_word(tmp_path: Path, pydrm_node: Any, pydrm_client: Any) -> None:
    def entry(id: str) -> dict[str, Any]:
        # No node has this label, so nothing connects.
        return {"id": id, "kind": "redis_stream", **REQUIRED[RedisStream], "requires": {"x": "y"}, "account": "ann"}

    for id in ("cli", "source"):
        (tmp_path / f"{id}.json").write_text(json.dumps([entry(id)]))
    source = {"id": "list", "kind": "file", "path": str(tmp_path / "source.json")}
    drm = pydrm_node(ResourceManager.load(cluster="c", node="a", resources=[entry("config")], sources=[source]))
    client = pydrm_client(drm)

    asyncio.run(drm.add(Resource.from_dict(entry("add"))))
    client.add(Resource.from_dict(entry("client")))
    assert main(["add", str(tmp_path / "cli.json")]) == 0
    client.refresh("list")

    ids = ["add", "cli", "client", "config", "source"]
    assert [client.get(id).to_dict() for id in ids] == [Resource.from_dict(entry(id)).to_dict() for id in ids]
