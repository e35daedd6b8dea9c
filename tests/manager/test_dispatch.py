"""Calling `ResourceManager` methods from other threads and with flexible argument types."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any

import pytest

from pydrm import ClusterRefused, ConfigurationError, Hold, Message, Resource, ResourceManager, Unavailable
from pydrm.manager.dispatch import seconds_of
from tests.support.waiting import PATIENCE_S, until
from tests.system.child import in_child


def manager(**options: Any) -> ResourceManager:
    drm = ResourceManager(cluster="orders", node="a", **options)

    @drm.handler
    async def feed(hold: Hold) -> None:
        hold.ready()
        await asyncio.Event().wait()

    return drm


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    """An event loop in a thread of its own, as an app with Flask or a scheduler has it."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


def test_changes_may_be_made_from_the_loop_of_another_thread(loop: asyncio.AbstractEventLoop) -> None:
    """Their answers would never wake a caller on another loop."""
    drm = manager()
    asyncio.run_coroutine_threadsafe(drm.start(), loop).result(30)

    async def change() -> None:
        async with asyncio.timeout(PATIENCE_S):
            (view,) = await drm.add(Resource("r1", kind="feed"), timeout=5)
            assert view.resource == "r1"
            await drm.budgets.set("feeds", connections=1)
            assert await drm.webhooks.failed() == []
            assert await drm.remove("r1") == ["r1"]
            with pytest.raises(ClusterRefused, match="last voter"):
                await drm.voters.remove("a")

    asyncio.run(change())
    asyncio.run(drm.stop())

    with pytest.raises(Unavailable, match="start it first"):
        asyncio.run(drm.remove("r1"))


def test_call_in_a_forked_child_fails_immediately(loop: asyncio.AbstractEventLoop) -> None:
    """A worker of a process pool inherits the manager, and would wait for the node's threads for ever."""
    drm = manager()
    asyncio.run_coroutine_threadsafe(drm.start(), loop).result(30)

    async def use() -> None:
        async with asyncio.timeout(PATIENCE_S / 2):
            with pytest.raises(Unavailable, match=r"pydrm\.Client"):
                await drm.add(Resource("r1", kind="feed"))
            await drm.wait_closed()
            await drm.stop()

    assert in_child(lambda: asyncio.run(use())) == 0
    asyncio.run(drm.add(Resource("r1", kind="feed")))
    asyncio.run(drm.stop())


def test_hold_used_on_another_loop_fails_immediately(loop: asyncio.AbstractEventLoop) -> None:
    holds: list[Hold] = []
    drm = manager()

    @drm.handler
    async def shown(hold: Hold) -> None:
        holds.append(hold)
        hold.ready()
        await asyncio.Event().wait()

    async def start() -> None:
        await drm.start()
        await drm.add(Resource("r1", kind="shown"))
        await until(lambda: holds)

    asyncio.run_coroutine_threadsafe(start(), loop).result(30)
    with pytest.raises(Unavailable, match="run_coroutine_threadsafe"):
        asyncio.run(holds[0].publish("orders", {}))
    asyncio.run(drm.stop())


def test_a_loop_that_does_not_run_is_reported_at_once() -> None:
    drm, loop = manager(), asyncio.new_event_loop()
    loop.run_until_complete(drm.start())
    try:
        with pytest.raises(Unavailable, match="run_forever"):
            asyncio.run(drm.remove("r1"))
    finally:
        loop.run_until_complete(drm.stop())
        loop.close()


@pytest.mark.parametrize(
    ("timeout", "seconds"), [(5, 5), (0.5, 0.5), (timedelta(minutes=2), 120), ("5s", 5), ("500ms", 0.5)]
)
def test_timeout_accepts_the_usual_forms(timeout: Any, seconds: float) -> None:
    assert seconds_of(timeout) == seconds


def test_none_means_no_timeout() -> None:
    assert seconds_of(None) > 86_400


@pytest.mark.parametrize("timeout", ["soon", float("nan"), [5]])
def test_invalid_timeout_is_rejected(timeout: Any) -> None:
    with pytest.raises(ConfigurationError, match="timeout"):
        seconds_of(timeout)


def run_scenario(scenario: Callable[[ResourceManager], Awaitable[None]], **options: Any) -> None:
    async def run() -> None:
        async with manager(**options) as drm:
            await scenario(drm)

    asyncio.run(run())


def test_resource_is_accepted_in_place_of_its_id() -> None:
    r1 = Resource("r1", kind="feed")

    async def scenario(drm: ResourceManager) -> None:
        await until(lambda: drm.holds(r1))
        assert drm.holds("r1")
        assert drm.get(r1) == r1  # type: ignore[arg-type]
        with pytest.raises(ClusterRefused, match="does not send"):
            await drm.send(r1, "x")  # type: ignore[arg-type]
        with pytest.raises(ConfigurationError, match="must be the id of a resource"):
            drm.get(["r1"])  # type: ignore[arg-type]
        with pytest.raises(ClusterRefused, match="there is no resource 'nope'"):
            await drm.force_release("nope", reason="test")
        assert await drm.remove(r1, timeout=None) == ["r1"]  # type: ignore[arg-type]

    run_scenario(scenario, resources=r1)


def test_a_decorator_without_parentheses_takes_the_name_of_the_function() -> None:
    drm = manager()

    @drm.on_message
    async def trades(message: Message) -> None: ...

    with pytest.raises(ConfigurationError, match="'trades'"):
        drm.on_message("trades")(trades)
    with pytest.raises(ConfigurationError, match="is missing"):
        drm.handler(Nameless())


class Nameless:
    def __call__(self) -> None: ...


def test_adding_many_resources_yields_to_the_loop() -> None:
    """The handlers of the node deliver messages on it."""

    async def scenario(drm: ResourceManager) -> None:
        turns = 0

        async def count() -> None:
            nonlocal turns
            while True:
                await asyncio.sleep(0)
                turns += 1

        counting = asyncio.create_task(count())
        definitions = await drm._builder.definitions(Resource(f"r{number}", kind="feed") for number in range(5000))
        counting.cancel()

        assert len(definitions) == 5000
        assert turns >= 49

    run_scenario(scenario)


@pytest.mark.parametrize(("timeout", "seconds"), [(Decimal("2.5"), 2.5), (Fraction(5), 5.0), (True, 1.0)])
def test_any_numeric_type_is_a_valid_timeout(timeout: Any, seconds: float) -> None:
    """As in the first version."""
    assert seconds_of(timeout) == seconds
