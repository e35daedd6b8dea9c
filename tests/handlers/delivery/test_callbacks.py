"""The app's functions that receive messages."""

import asyncio
import contextlib

import pytest

from pydrm.agent.handles.interface.message import Message
from pydrm.errors import ConfigurationError
from pydrm.handlers.delivery.callbacks import Callbacks
from tests.handlers.delivery.feed import Feed
from tests.scenarios.built_in_kinds.cluster import with_cluster


async def on_trade(message: Message) -> None:
    pass


def test_a_callback_is_found_by_its_name() -> None:
    callbacks = Callbacks()

    callbacks.register("trades", on_trade)

    assert callbacks.get("trades").function is on_trade
    assert callbacks.get("quotes") is None
    assert list(callbacks) == ["trades"]


def test_a_sync_function_is_refused_because_it_would_block_the_loop() -> None:
    with pytest.raises(ConfigurationError, match="'trades' must be an async function"):
        Callbacks().register("trades", lambda message: None)


def test_duplicate_callback_name_is_rejected() -> None:
    callbacks = Callbacks()
    callbacks.register("trades", on_trade)

    with pytest.raises(ConfigurationError, match="already registered"):
        callbacks.register("trades", on_trade)


@pytest.mark.parametrize("when_full", ["wait", "drop_oldest"])
@pytest.mark.parametrize(("callback", "handled"), [("retry", [0, 1, 2, 3]), ("skip", [0, 1, 3])])
@with_cluster
async def test_stray_cancellation_after_a_failed_task_group_is_an_ordinary_failure(
    cluster, callback, handled, when_full
):
    cancelling = set()

    async def query():
        raise ConnectionResetError

    async def work(message):
        cancelling.add(asyncio.current_task().cancelling())
        if message.data == 1:
            with contextlib.suppress(ExceptionGroup):
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(query())
        if feed.started == [0, 1, 2]:
            raise asyncio.CancelledError

    feed = await Feed(cluster).start(on_message=callback, when_full=when_full)
    feed.work = work

    await feed.send(range(4))

    await asyncio.sleep(2)
    assert (feed.handled, len(feed.connections), cancelling) == (handled, 1, {0})
