"""The calls of `deliver` that wait: their limits, and their order after a cancellation. In virtual time."""

import asyncio
import contextlib
import gc
import threading
import weakref

import pytest

from tests.handlers.delivery.sdk_app import CLOSE_S, events, with_app

LIMITS = "pydrm.handlers.delivery.call_queue"


# --- without redelivered ---------------------------------------------------------------------------------------------


@pytest.mark.costly
@with_app
async def test_at_most_1000_calls_wait_for_a_slow_callback(app, caplog):
    app.takes_s = 1
    await app.start()
    await app.arrive(*range(1004))
    app.takes_s = 0
    await app.join_sdk()

    assert (app.saved, app.cancelled) == ([*range(1001)], [1001, 1002, 1003])
    assert app.counts == {"overflowed_messages": 3}
    assert events(caplog).count("message.overflow") == 1


@pytest.mark.costly
@with_app
async def test_waiting_for_a_turn_loses_nothing(app):
    app.act = lambda message: app.clock.advance(0.0005)
    await app.start()
    await app.arrive(*range(3000))
    await app.join_sdk()

    assert (app.saved, app.counts) == ([*range(3000)], {})


@with_app
async def test_stretched_queue_is_bounded(app, monkeypatch):
    monkeypatch.setattr(f"{LIMITS}.STRETCHED_MAX", 1200)
    app.act = lambda message: app.clock.advance(1) if message.data == 0 else None
    await app.start()
    await app.arrive(*range(1205))
    await app.join_sdk()

    assert (app.saved, app.counts) == ([*range(1202)], {"overflowed_messages": 3})


@with_app
async def test_queue_returns_to_its_size_if_the_callback_is_too_slow(app, monkeypatch):
    async def act(message):
        if message.data == 0:
            app.clock.advance(1)
        elif message.data == 2:
            await asyncio.sleep(10)

    monkeypatch.setattr(f"{LIMITS}.WAITING_MAX", 10)
    app.act = act
    await app.start()
    await app.arrive(*range(50), wait_s=2)
    order = asyncio.create_task(app.runs[0].deliverer("save", redelivered=True)("order"))
    await app.arrive(*range(50, 60))
    assert app.counts == {}

    await app.arrive(60)
    await order
    assert (app.saved, app.counts) == ([*range(13), "order"], {"overflowed_messages": 48})


@with_app
async def test_cancelled_callback_does_not_hold_back_redelivered_messages(app):
    """The server won't repeat that message, so a restart would gain nothing."""
    app.takes_s = 1
    await app.start()
    await app.arrive("tick")
    app.tasks[0].cancel()
    await asyncio.sleep(0.1)

    app.deliver = app.runs[0].deliverer("save", redelivered=True)
    await app.arrive("order", wait_s=5)

    assert (app.acknowledged, len(app.runs)) == (["order"], 1)


# --- a backlog of redelivered messages -------------------------------------------------------------------------------


@pytest.mark.costly
@with_app
async def test_redelivered_backlog_waits_through_an_outage(app, caplog):
    app.is_down = True
    app.redelivered = True
    await app.start()
    await app.arrive(*range(5000), wait_s=10)
    app.is_down = False
    await app.join_sdk()

    assert (app.acknowledged, app.counts, len(app.runs)) == ([*range(5000)], {}, 1)
    assert "message.overflow" not in events(caplog)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("trouble", ["fails", "is slow", "hangs"])
@with_app
async def test_flooded_handler_closes_before_any_call_raises(app, trouble, monkeypatch, caplog):
    """A client that is still connected would reject those messages, and the server would discard them."""
    rejected = []

    async def close():
        await asyncio.sleep(0.3)
        rejected.extend(app.cancelled)

    monkeypatch.setattr(f"{LIMITS}.REDELIVERED_MAX", 50)
    app.is_down = trouble == "fails"
    app.takes_s = 999 if trouble == "hangs" else 0.2
    app.redelivered = True
    app.on_close = close
    await app.start()
    await app.arrive(*range(60), wait_s=10)

    assert (rejected, app.logouts, len(app.runs), app.counts) == ([], 1, 2, {})
    assert app.acknowledged + sorted(app.cancelled) == [*range(60)]
    assert events(caplog).count("message.overflow") == 1 and "prefetch" in caplog.text


@with_app
async def test_flooded_sdk_that_waits_for_its_calls_still_closes(app, monkeypatch, caplog):
    monkeypatch.setattr(f"{LIMITS}.REDELIVERED_MAX", 50)
    app.takes_s = 0.2
    app.redelivered = True
    app.on_close = app.join_sdk
    await app.start()
    await app.arrive(*range(60), wait_s=3 * CLOSE_S)

    assert (app.logouts, len(app.runs), events(caplog)) == (1, 2, ["message.overflow"])


@pytest.mark.costly
@with_app
async def test_server_without_a_window_uses_bounded_memory_and_loses_nothing(app, monkeypatch):
    tasks = set()
    waiting = []

    async def handler(hold):
        async def on_entry(position):
            await deliver(position)
            hold.note_checkpoint(position)

        deliver = hold.deliverer("save", redelivered=True)
        hold.ready()
        for position in range((hold.last_checkpoint or 0) + 1, 301):
            task = asyncio.create_task(on_entry(position))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
            waiting.append(len(tasks))
            await asyncio.sleep(0.1)
        await app.exit.wait()

    monkeypatch.setattr(f"{LIMITS}.REDELIVERED_MAX", 50)
    app.is_down = True
    await app.start(handler)
    await asyncio.sleep(20)
    app.is_down = False
    await asyncio.sleep(80)

    assert (max(waiting), app.saved) == (52, [*range(1, 301)])


@with_app
async def test_unhandled_calls_are_freed_without_a_garbage_collection(app):
    app.is_down = True
    app.redelivered = True
    await app.start()
    await app.arrive(*range(10))
    waiting = weakref.WeakSet(app.tasks[1:])
    app.tasks.clear()
    gc.disable()
    try:
        await app.release()
        assert (len(app.cancelled), len(waiting)) == (10, 0)
    finally:
        gc.enable()


# --- cancelled redelivered calls -------------------------------------------------------------------------------------


@pytest.mark.parametrize("cancelled", [0, 2], ids=["running", "waiting"])
@with_app
async def test_handler_restarts_before_a_cancelled_call_is_overtaken(app, cancelled):
    """The calls ahead of it are delivered, and so is a message that nobody would send again."""
    rejected = []

    async def close():
        await asyncio.sleep(0.3)
        rejected.extend(app.cancelled)

    app.takes_s = 1
    app.redelivered = True
    app.on_close = close
    await app.start()
    await app.arrive(*range(5))
    app.tasks[cancelled].cancel()
    await app.runs[0].deliverer("save")("price")
    await asyncio.sleep(5)

    assert (app.saved, app.cancelled) == ([*range(cancelled), "price"], [*range(cancelled, 5)])
    assert (rejected, len(app.runs), app.counts) == ([cancelled], 2, {})


async def with_timeout(work, timeout_s):
    async with asyncio.timeout(timeout_s):
        await work


each_timeout = pytest.mark.parametrize("limited", [with_timeout, asyncio.wait_for])


@each_timeout
@with_app
async def test_call_that_arrives_later_does_not_overtake_a_cancelled_one(app, limited):
    app.takes_s = 2
    app.redelivered = True
    await app.start()
    await asyncio.gather(limited(app.receive(1), 1), return_exceptions=True)
    await asyncio.sleep(5)
    assert len(app.runs) == 1

    await asyncio.gather(limited(app.receive(2), 9), return_exceptions=True)
    await asyncio.sleep(5)
    assert (app.saved, app.cancelled, len(app.runs)) == ([], [1, 2], 2)


@pytest.mark.sampled(every=7)
@each_timeout
@pytest.mark.parametrize("blocking", [False, True])
@pytest.mark.parametrize(("attempts", "saved"), [(1, [1, 3]), (99, [1, 2, 3])], ids=["skips", "retries"])
@with_app
async def test_task_that_catches_its_own_timeout_continues(app, attempts, saved, blocking, limited):
    def plain(message):
        if blocking and message.data == 2 and app.is_down:
            threading.Event().wait(3)
        if message.data == 2 and app.is_down:
            raise ValueError
        app.saved.append(message.data)

    async def save(message):
        plain(message)

    async def handler(hold):
        app.open(hold)
        for position in (1, 2, 3):
            for _ in range(attempts):
                with contextlib.suppress(TimeoutError):
                    await limited(app.deliver(position), 1)
                    break
        await app.exit.wait()

    app.is_down = True
    app.redelivered = True
    await app.start(handler, callback=plain if blocking else save)
    await asyncio.sleep(4)
    app.is_down = False
    await asyncio.sleep(10)

    assert (sorted(set(app.saved)), len(app.runs)) == (saved, 1)
