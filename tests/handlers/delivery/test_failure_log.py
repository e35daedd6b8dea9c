"""The log records of a callback that keeps failing, in virtual time."""

import asyncio
import contextlib
import logging

import pytest

from pydrm import Message, Temporary
from pydrm.agent.handles.app_code.bugs import LOG_INTERVAL_S
from pydrm.handlers.delivery.calling import CallbackFailed, MessageCall
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.failure_log import QUIET_S
from tests.agent.handles.handlers import in_virtual_time, start
from tests.handlers.delivery.feed import Feed
from tests.scenarios.built_in_kinds.cluster import with_cluster


async def store(message):
    return message.data["price"]


@in_virtual_time
async def test_bug_is_logged_when_it_begins_changes_and_ends(caplog):
    (_, handle), counts = await start(), Counts()
    caplog.set_level(logging.INFO, "feed")

    async def logged_after(messages, seconds):
        caplog.clear()
        for data in messages:
            with contextlib.suppress(CallbackFailed):
                await MessageCall(
                    store, Message(data, handle.context.hold), handle.context, counts, logging.getLogger("feed")
                ).run()
        await asyncio.sleep(seconds)
        return [record for record in caplog.records if record.name == "feed"]

    [began] = await logged_after([{"price": 1}, {}] * 100, LOG_INTERVAL_S)
    [counted, changed] = await logged_after([{}, {}, None], 1)
    [ended] = await logged_after([{"price": 1}], QUIET_S + 1)
    [returned] = await logged_after([{}], 1)

    errors = [record.exc_info[0] for record in (began, counted, changed, returned) if record.levelname == "ERROR"]
    assert errors == [KeyError, KeyError, TypeError, KeyError]
    assert counted.getMessage().endswith("(101 such failures on this node so far)")
    assert ended.getMessage() == "callback 'store' no longer raises KeyError, after 102 failures on this node"
    assert ended.levelname == "WARNING"


@pytest.mark.parametrize("is_wrapped", [False, True])
@with_cluster
async def test_different_exception_of_a_retried_message_is_logged(cluster, is_wrapped):
    errors = [OSError, OSError, KeyError, OSError]

    async def fail(message):
        if errors:
            raise (Temporary("later") if is_wrapped else errors[0]) from errors.pop(0)

    feed = await Feed(cluster).start()
    feed.work = fail

    await feed.send([1])

    await asyncio.sleep(10)
    assert (feed.handled, len(cluster.logged("callback.failed"))) == ([1], 2)
