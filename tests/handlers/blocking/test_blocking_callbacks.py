"""Callbacks and hooks that are plain functions, on a single node with real servers."""

import asyncio
import logging
import threading
from collections import defaultdict
from typing import Any

import pytest

from pydrm import BlockingHold, BlockingMessage, ConfigurationError, Fenced, Message, Resource, ResourceManager
from pydrm.agent.handles.interface.hold import context_of
from pydrm.handlers.blocking import functions
from pydrm.handlers.delivery.calling import MessageCall
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.http.connect_hook import Connect, ConnectHooks
from pydrm.testing.recorded import RecordedHold
from tests.handlers.blocking.feed import feed
from tests.handlers.http_server import site
from tests.support.waiting import until


def manager(**settings: Any) -> ResourceManager:
    return ResourceManager(cluster="orders", node="a", lease_ttl=30, **settings)


def websocket(id: str, url: str, **fields: Any) -> Resource:
    return Resource(id, kind="websocket", url=url, on_message="store", **fields)


def test_slow_callback_delays_only_its_own_resource() -> None:
    drm, unlocked = manager(), threading.Event()
    stored: dict[str, list[str]] = defaultdict(list)

    @drm.on_message
    def store(message: BlockingMessage) -> None:
        stored[message.resource.id].append(message.data)
        if message.resource.id == "slow":
            unlocked.wait()

    async def scenario() -> None:
        async with feed() as url, drm:
            await drm.add(websocket("slow", url))
            await until(lambda: stored["slow"])
            await drm.add(websocket("fast", url))
            await until(lambda: len(stored["fast"]) == 5)
            assert stored["slow"] == ["0"]
            unlocked.set()
            await until(lambda: len(stored["slow"]) == 5)

    asyncio.run(scenario())
    assert stored == {"slow": [*"01234"], "fast": [*"01234"]}


def test_hooks_retries_and_replies() -> None:
    drm = manager()
    calls: list[str] = []
    threads: set[str] = set()
    replies: list[Any] = []

    def note(call: str) -> None:
        calls.append(call)
        threads.add(threading.current_thread().name)

    @drm.on_assigned
    def load(hold: BlockingHold) -> None:
        note("load")

    @drm.on_connect
    def login(connect: Any) -> None:
        note("login")
        connect.headers["Authorization"] = f"Bearer {connect.hold.last_checkpoint}"

    @drm.on_message(on_error="retry")
    def store(message: BlockingMessage) -> None:
        note(message.data)
        if calls.count("1") == 1 and message.data == "1":
            raise ConnectionError("the database is down")
        message.reply(message.data)
        message.note_checkpoint(message.data)

    @drm.on_released
    def save(hold: BlockingHold) -> None:
        note(f"save {hold.last_checkpoint}")

    async def scenario() -> None:
        async with feed(replies) as url, drm:
            await drm.add(websocket("feed", url, on_connect="login"))
            await until(lambda: len(replies) == 6)

    asyncio.run(scenario())
    assert calls == ["load", "login", *"011234", "save 4"]
    assert replies == ["Bearer None", *"01234"]
    assert threads == {"pydrm-callback"}


def test_poll_with_blocking_hook_and_lambda_around_async_callback() -> None:
    drm = manager()
    statuses: list[int] = []

    async def store(response: Any, into: list[int]) -> None:
        into.append(response.status)

    drm.on_message("store")(lambda response: store(response, statuses))
    drm.on_request("login")(lambda request: request.headers.update(Authorization="Bearer 1"))

    async def scenario() -> None:
        async with site() as server, drm:
            fields: dict[str, Any] = {"interval": 0.2, "on_response": "store", "on_request": "login"}
            await drm.add(Resource("poll", kind="http_poll", url=server.url, **fields))
            await until(lambda: statuses)
            assert (statuses[0], server.asked[0].headers["Authorization"]) == (200, "Bearer 1")

    asyncio.run(scenario())


def test_release_waits_for_an_overdue_callback() -> None:
    drm, unlocked = manager(close_timeout=0.1), threading.Event()
    calls: list[str] = []

    @drm.on_message
    def store(message: BlockingMessage) -> None:
        calls.append(message.data)
        unlocked.wait()
        calls.append("returned")

    drm.on_released(lambda hold: calls.append("released"))

    async def scenario() -> None:
        async with feed() as url, drm:
            await drm.add(websocket("feed", url))
            await until(lambda: calls)
            await drm.pause("feed")
            await until(lambda: drm.resources()[0]["state"] == "stuck")
            unlocked.set()
            await until(lambda: drm.resources()[0]["state"] == "paused")

    asyncio.run(scenario())
    assert calls[:2] == ["0", "returned"] and "1" not in calls


def test_full_pool_is_reported_once(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(functions, "FULL_S", 0.01)
    drm, unlocked = manager(callback_threads=1), threading.Event()
    stored: list[str] = []

    @drm.on_message
    def store(message: BlockingMessage) -> None:
        unlocked.wait()
        stored.append(message.data)

    async def scenario() -> None:
        async with feed() as url, drm:
            await drm.add(websocket(id, url) for id in "abc")
            await until(lambda: "raise callback_threads" in caplog.text)
            unlocked.set()
            await until(lambda: len(stored) == 15)

    asyncio.run(scenario())
    assert caplog.text.count("raise callback_threads") == 1


def test_calls_that_waited_for_a_thread_are_not_called_after_the_lease() -> None:
    unlocked = threading.Event()
    stored: list[str] = []

    def store(message: BlockingMessage) -> None:
        stored.append(message.data)
        unlocked.wait()

    async def scenario() -> None:
        threads, hooks = functions.CallbackThreads(1), ConnectHooks()
        callback = threads.as_async(store, "on_message")
        hooks.register("login", threads.as_async(lambda connect: stored.append("login"), "on_connect"))
        counts, holds = Counts(), [RecordedHold(Resource(id, kind="feed")) for id in "abc"]
        messages = [Message(hold.resource.id, hold) for hold in holds[:2]]
        calls = [
            asyncio.create_task(MessageCall(callback, one, context_of(one.hold), counts, logging.getLogger()).run())
            for one in messages
        ]
        hook = hooks.enclosing(context_of(holds[2]), "login")
        assert hook is not None
        calls.append(asyncio.create_task(hook.enter(Connect("", {}, [], holds[2]), timeout_s=60)))
        await until(lambda: stored)
        assert [len(context_of(hold).services.fence.calls()) for hold in holds] == [1, 0, 0]
        holds[1].end()
        holds[2].end()
        unlocked.set()
        await calls[0]
        for waiting in calls[1:]:
            with pytest.raises(Fenced):
                await waiting
        assert (stored, counts.dropped_messages, counts.callback_failures) == (["a"], 1, 0)

    asyncio.run(scenario())


def test_invalid_functions_and_pool_size_are_rejected() -> None:
    with pytest.raises(ConfigurationError, match="only an async on_connect hook may"):
        manager().on_connect("login")(lambda connect: (yield))
    with pytest.raises(ConfigurationError, match="from 1 to"):
        manager(callback_threads=0)
