"""An application's own kind called "http_stream" takes precedence over the built-in one."""

from __future__ import annotations

import asyncio
import contextlib
import json
from pathlib import Path

import pytest

from pydrm import Client, Hold, HttpStream, InvalidResource, Message, Refreshed, Resource, ResourceManager
from pydrm.admin import AdminServer
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.requirements import BUILT_IN_MARKERS, Requirements
from pydrm.handlers.built_in import shadowed
from pydrm.testing.ports import Ports
from tests.core.build import numbered, through_bytes
from tests.core.decide.capabilities import add, describe, upgraded
from tests.core.timed_cluster import timed_cluster
from tests.waiting import PATIENCE_S, until

OWN = ("http_stream",)
BUILT_IN = ("http_stream", BUILT_IN_MARKERS["http_stream"])


def test_a_handler_replaces_the_built_in_kind_even_after_that_was_used() -> None:
    drm = ResourceManager(cluster="orders", node="a")
    held: list[Resource] = []

    async def own(hold: Hold) -> None:
        held.append(hold.resource)
        await asyncio.Event().wait()

    async def scenario() -> None:
        resource = Resource("r", kind="http_stream", urls=["x"], format=7, on_message="absent")
        async with drm:
            with pytest.raises(InvalidResource, match="did you mean 'url'"):
                await drm.add(resource)
            drm.handler("http_stream")(own)
            await drm.add(resource)
            await until(lambda: held == [resource])

    asyncio.run(scenario())


def test_a_handler_that_is_registered_after_the_start_takes_over_from_the_built_in_kind() -> None:
    """After a restart, the stored resources of such an application reach the built-in kind first."""
    drm = ResourceManager(cluster="orders", node="a", give_up_after=0)
    held: list[str] = []

    async def own(hold: Hold) -> None:
        held.append(hold.resource.id)
        await asyncio.Event().wait()

    async def scenario() -> None:
        async with drm:
            await drm.add(Resource("r", kind="http_stream", url="http://127.0.0.1:1/"))
            await until(lambda: drm.holds("r"))
            drm.handler("http_stream")(own)
            await until(lambda: held == ["r"])

    asyncio.run(scenario())


def test_fields_of_a_custom_kind_are_ignored_by_add_and_sources(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    fields = {"url": "https://127.0.0.1:1/{q}", "q": "R&D", "format": 7, "idle_timeout": "10s", "on_connect": "hello"}
    entry = {"kind": "http_stream", "on_message": "absent", "tls_cert": "/c.pem", "tls_key": "/k.pem", **fields}
    (listing := tmp_path / "list.json").write_text(json.dumps([{"id": "listed", **entry}]))
    drm = ResourceManager(cluster="orders", node="a", sources=[Resource("feed", kind="source.file", path=str(listing))])

    @drm.handler("http_stream")
    async def own(hold: Hold) -> None:
        hold.ready()
        await asyncio.Event().wait()

    async def scenario() -> None:
        async with drm, AdminServer(drm, "127.0.0.1:0") as admin:
            assert await drm.refresh("feed", timeout=PATIENCE_S) == Refreshed()
            client = Client(admin.url, timeout=PATIENCE_S)
            await asyncio.to_thread(client.add, Resource.from_dict({"id": "added", **entry}))
            await until(lambda: [row["state"] for row in drm.resources()] == ["open"] * 3)
            for id in ("added", "listed"):
                assert drm.get(id) == Resource.from_dict({"id": id, **entry})

    asyncio.run(scenario())

    assert "resource.remark" not in [getattr(record, "event_name", "") for record in caplog.records]


def test_nodes_without_the_handler_neither_hold_nor_accept_its_resources(tmp_path: Path) -> None:
    async def own(hold: Hold) -> None:
        hold.ready()
        await asyncio.Event().wait()

    async def store(message: Message) -> None: ...

    async def scenario(peers: dict[str, str]) -> None:
        a, b = managers = [
            ResourceManager(cluster="orders", node=name, bind=bind, peers=peers, data_dir=tmp_path / name, lease_ttl=30)
            for name, bind in peers.items()
        ]
        a.handler("http_stream")(own)
        b.on_message("store")(store)
        async with contextlib.AsyncExitStack() as stack:
            await asyncio.gather(*map(stack.enter_async_context, managers))
            url = "http://127.0.0.1:1/"
            await a.add(*[Resource(id, kind="http_stream", url=url, on_message="store") for id in numbered(4)])
            await until(lambda: [(row["holder"], row["state"]) for row in b.resources()] == [("a", "open")] * 4)
            with pytest.raises(InvalidResource, match="node 'a' has its own handler"):
                await b.add(HttpStream("other", url=url))
            await a.remove(*numbered(4))

    with Ports() as ports:
        asyncio.run(scenario({name: f"127.0.0.1:{ports.reserve()}" for name in "ab"}))


def test_after_protocol_1_the_built_in_kind_waits_until_all_nodes_have_reported_their_kinds() -> None:
    built = upgraded("a", "b")
    assert "pydrm upgrade" in shadowed("http_stream", "a", built.state)

    describe(built, "b", kinds=())

    assert shadowed("http_stream", "a", built.state) == ""


@pytest.mark.parametrize(("kinds", "loads"), [(BUILT_IN, {"a": 3, "b": 3, "c": 0}), (OWN, {"a": 2, "b": 2, "c": 2})])
def test_only_the_built_in_kind_requires_the_callback_and_only_since_protocol_3(
    kinds: tuple[str, ...], loads: dict[str, int]
) -> None:
    built = timed_cluster(3, protocol=2)
    describe(built, "a", "b", kinds=kinds)
    describe(built, "c", kinds=kinds, callbacks=())
    add(built, *numbered(6), kind="http_stream", on_message="trades")
    built.settle()
    assert built.state.needs(numbered(6)[0]) == Requirements("http_stream")
    assert built.loads() == {"a": 2, "b": 2, "c": 2}

    built.do(RaiseProtocol(PROTOCOL))
    built.settle()

    assert built.loads() == loads
    assert through_bytes(built.state).index.settled == built.state.index.settled
