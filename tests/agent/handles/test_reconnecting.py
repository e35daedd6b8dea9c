"""Which waits and connections a `reconnect` or the end of an outage ends, and which it leaves alone."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from pydrm.agent.handles.app_code.hooks import HoldHooks
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.work.feed import Feed
from pydrm.core.state.records.assignments import Condition
from pydrm.errors import Elsewhere, Permanent, Reconnect, Temporary
from tests.agent.handles.handlers import forever, logged_runs, no_route
from tests.agent.handles.one_handle import BACKOFF_S, CONNECTION, DRAIN_TIMEOUT_S, POLL, SOURCE, WEBHOOK, OneHandle
from tests.agent.scripted import in_virtual_time, raising, working


class Queue(Feed):
    HAS_QUEUE = True

    def __init__(self):
        self.catch_up, self.limit_retries = AsyncMock(), Mock()


def open_queue(hold):
    queue = Queue()
    context_of(hold).inbox.feed_opens(queue)
    return queue


@in_virtual_time
async def test_request_for_an_attempt_ends_the_backoff():
    one = OneHandle(raising(no_route), working)
    await one.at(1)

    one.handle.reconnect(replaces=False)

    await one.at(60)
    assert one.runs == [0, 1]


@in_virtual_time
async def test_request_before_an_attempt_does_not_shorten_the_backoff_after_it():
    one = OneHandle(raising(no_route), working, guarded=False)
    one.delay_renewal()
    await one.at(1)

    one.handle.reconnect(replaces=False)
    one.renew()

    await one.at(60)
    assert one.runs[1] - one.runs[0] == pytest.approx(BACKOFF_S)


@pytest.mark.parametrize("replaces", [False, True], ids=["needs no attempt", "replaced by its reconnector"])
@in_virtual_time
async def test_request_to_a_working_connection_does_not_shorten_a_later_backoff(replaces):
    one = OneHandle(raising(no_route, open_s=10), working)
    await one.at(1)
    if replaces:
        one.hold.on_reconnect(lambda why: None)

    one.handle.reconnect(replaces=replaces)

    await one.at(60)
    assert one.runs == [0, 10 + BACKOFF_S]


@pytest.mark.parametrize(
    ("situation", "runs", "reasons"),
    [
        ({"reconnector"}, [0], ["requested"]),
        (set(), [0, 1], []),
        ({"reconnector", "down"}, [0, 1], []),
        # A restart would lose the message that is being retried. With a queue, it first waits for that message.
        ({"retrying callback"}, [0], []),
        ({"retrying callback", "queue"}, [0, 1], []),
        ({"retrying callback", "reconnector"}, [0], ["requested"]),
    ],
)
@in_virtual_time
async def test_reconnect_calls_the_reconnector_or_restarts_the_handler(situation, runs, reasons):
    one, called = OneHandle(working), []
    await one.at(1)
    if "reconnector" in situation:
        one.hold.on_reconnect(called.append)
    if "down" in situation:
        one.hold.retrying("lost")
    if "retrying callback" in situation:
        one.context.status.stalled("the callback failed", 100)
    if "queue" in situation:
        open_queue(one.hold)

    one.handle.reconnect("requested")

    await one.at(10)
    assert (one.runs, called) == (runs, reasons)


@in_virtual_time
async def test_reconnect_limits_the_retries_of_a_queued_message():
    """Otherwise a callback that keeps failing would delay the new connection forever."""
    one = OneHandle(working)
    await one.at(1)
    queue = open_queue(one.hold)

    one.handle.reconnect()

    queue.limit_retries.assert_called_once_with()


@pytest.mark.parametrize("kind", [POLL, WEBHOOK, SOURCE])
@in_virtual_time
async def test_reconnect_does_not_interrupt_a_kind_without_a_connection(kind):
    one = OneHandle(working, kind=kind)
    await one.at(1)

    one.handle.reconnect()

    await one.at(60)
    assert one.runs == [0]


@pytest.mark.parametrize("kind", [CONNECTION, POLL])
@in_virtual_time
async def test_reconnect_ends_a_hook_that_hangs(kind):
    hooks, calls = HoldHooks(), []

    @hooks.on_assigned
    async def hang_once(hold):
        calls.append(hold)
        if len(calls) == 1:
            await forever()

    one = OneHandle(working, kind=kind, hooks=hooks)
    await one.at(1)

    one.handle.reconnect()

    await one.at(60)
    assert one.runs == [DRAIN_TIMEOUT_S]


@pytest.mark.parametrize("kind", [POLL, WEBHOOK])
@in_virtual_time
async def test_request_outlasts_the_start_of_a_handler_and_ends_the_wait_for_its_schedule(kind):
    attempts = []

    async def follow_schedule(hold):
        hold.ready()
        await context_of(hold).attempts.wait(asyncio.sleep(3600))
        attempts.append(one.elapsed_s)
        await forever()

    one = OneHandle(follow_schedule, kind=kind)

    one.context.attempts.early.request()

    await one.at(60)
    assert attempts == [0]


@pytest.mark.parametrize(
    ("kind", "status", "situation", "is_retried"),
    [
        (POLL, 500, "", True),
        (POLL, 401, "", False),
        (POLL, 500, "its next request is running", False),
        (SOURCE, 500, "", True),
        (SOURCE, 401, "stays", False),
        (WEBHOOK, 500, "", False),
        (WEBHOOK, None, "in the application", True),
        (CONNECTION, None, "", False),
        (CONNECTION, None, "in the application", True),
    ],
)
@in_virtual_time
async def test_end_of_an_outage_ends_only_some_waits_of_a_running_handler(kind, status, situation, is_retried):
    one = OneHandle(working, kind=kind)
    await one.at(1)
    one.context.attempts.failed(FailedAttempt("", status, reached=status is not None))
    one.hold.stays = situation == "stays"
    if situation != "its next request is running":
        one.context.status.stalled("failed", 100)

    one.handle.end_backoff(in_app=situation == "in the application")

    assert await one.context.attempts.wait(asyncio.sleep(100)) is is_retried
    assert one.runs == [0]


@in_virtual_time
async def test_permanent_failure_while_the_reconnector_runs_is_not_retried():
    one = OneHandle(raising(lambda: Permanent("revoked"), open_s=2))
    await one.at(1)
    one.hold.on_reconnect(forever)

    one.handle.reconnect()

    await one.at(60)
    assert (one.runs, one.handle.condition) == ([0], Condition.FAILED)


@pytest.mark.parametrize(("error", "give_ups"), [(ConnectionError, []), (Elsewhere, [1])])
@in_virtual_time
async def test_exit_during_the_before_close_of_a_reconnect_only_counts_if_it_asks_for_a_move(error, give_ups):
    async def exit_when_asked(hold):
        is_asked = asyncio.Event()

        async def ask():
            is_asked.set()
            await forever()

        hold.before_close(ask)
        hold.ready()
        await is_asked.wait()
        raise error("closed")

    one = OneHandle(exit_when_asked, working, guarded=False)
    await one.at(1)

    one.handle.reconnect()

    await one.at(10)
    assert (len(one.runs), one.give_ups) == (2, give_ups)
    assert (Condition.RETRYING in one.conditions) is bool(give_ups)


@in_virtual_time
async def test_restart_does_not_swallow_a_cancellation_of_the_task():
    """A node that is shutting down would wait for the handle forever."""
    one = OneHandle(logged_runs([]))
    await one.at(1)
    one.handle.reconnect()
    await one.at(1.1)

    one.task.cancel()

    await one.at(10)
    assert (one.runs, one.task.cancelled()) == ([0], True)


@in_virtual_time
async def test_callback_that_reconnects_after_each_greeting_backs_off():
    async def reconnect(message):
        raise Reconnect("wrong greeting")

    async def greet(hold):
        hold.ready()
        await asyncio.sleep(1)
        await hold.deliverer("store")("hello")
        await forever()

    one = OneHandle(greet, callback=reconnect)

    await one.at(40)
    assert one.runs == [0, 1 + BACKOFF_S]


@in_virtual_time
async def test_reconnect_from_a_callback_does_not_hide_a_permanent_failure_of_the_handler():
    async def reconnect(message):
        message.reconnect("session expired")

    async def deliver_and_fail(hold):
        hold.ready()
        await hold.deliverer("store")("goodbye")
        raise Permanent("revoked")

    one = OneHandle(deliver_and_fail, callback=reconnect)

    await one.at(60)
    assert (one.runs, one.handle.condition) == ([0], Condition.FAILED)


@in_virtual_time
async def test_reconnect_during_a_backoff_leaves_no_task_after_the_release():
    async def rate_limited(hold):
        raise FailedAttempt("", 429, reached=True, retry_after_s=60).attach(Temporary("later", delay=60))

    one = OneHandle(rate_limited)
    await one.at(1)
    one.handle.reconnect()
    await one.at(2)

    await one.release()

    assert asyncio.all_tasks() == {asyncio.current_task()}


@in_virtual_time
async def test_end_of_an_outage_ends_the_wait_between_two_runs_of_a_poll():
    async def server_error(hold):
        raise FailedAttempt("", 500, reached=True, wait_s=25).attach(Temporary("HTTP 500"))

    one = OneHandle(server_error, working, kind=POLL)
    await one.at(1)

    one.handle.end_backoff(in_app=False)

    await one.at(40)
    assert one.runs == [0, 1]


@in_virtual_time
async def test_pending_reconnect_lets_the_before_close_of_a_release_deliver():
    """The second request waits for its spacing, and is due while the release is in `before_close`."""
    stored = []

    async def store(message):
        stored.append(message.data)

    async def flushing(hold):
        deliver = hold.deliverer("store")

        async def flush():
            for number in range(5):
                await asyncio.sleep(0.6)
                await deliver(number)

        hold.before_close(flush)
        await working(hold)

    one = OneHandle(working, flushing, callback=store)
    await one.at(1)
    one.handle.reconnect()
    await one.at(1.1)
    one.handle.reconnect()

    await one.release()

    assert (len(one.runs), stored) == (2, [0, 1, 2, 3, 4])
