"""`Hold.deliverer` and `BlockingHold.deliverer`, on a real node in virtual time."""

import asyncio
import contextlib
import inspect
import threading
from types import SimpleNamespace

import pytest

from pydrm import Fenced, Permanent, Reconnect, Resource, Temporary, log_context
from pydrm.agent.handles.app_code.run import CURRENT_RUN
from pydrm.agent.handles.interface.hold import context_of
from pydrm.handlers import installed
from pydrm.handlers.custom import FunctionKind
from pydrm.handlers.delivery import space
from pydrm.testing.held.handle import Held
from tests.handlers.delivery.sdk_app import CLOSE_S, events, with_app

# --- delivering ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("form", ["function", "class", "installed"])
@with_app
async def test_outage_loses_nothing_and_is_shown(app, form, monkeypatch):
    hooks = type("Hooks", (), {"open": lambda self, hold: app.open(hold), "close": lambda self, hold: None})
    point = SimpleNamespace(name="sdk", value="package:Hooks", load=lambda: hooks)
    monkeypatch.setattr(installed, "entry_points", lambda group: [point] * (form == "installed"))
    await app.start({"function": None, "class": hooks}.get(form, form))

    app.is_down = True
    await app.arrive(*range(20), wait_s=10)
    assert app.acknowledged == [] and app.row["state"] == "retrying" and app.row["origin"] == "app"
    assert "the database is down" in app.row["detail"]

    app.is_down = False
    await asyncio.sleep(11)
    assert app.saved == app.acknowledged == [*range(20)]
    assert (app.row["state"], app.row["failing_since"], app.counts) == ("open", None, {})
    assert context_of(app.runs[0]).attempts.meter.messages == 20 and len(app.runs) == 1


@pytest.mark.parametrize(("on_error", "error"), [("skip", KeyError), ("retry", Permanent)])
@with_app
async def test_skipped_message_is_acknowledged_and_counted(app, on_error, error, caplog):
    def act(message):
        if message.data == 1:
            raise error("bad message")

    app.act = act
    await app.start(on_error=on_error)
    await app.arrive(1, 2)

    assert (app.saved, app.acknowledged, app.counts) == ([2], [1, 2], {"callback_failures": 1})
    assert events(caplog) == ["callback.failed"]


@with_app
async def test_unknown_error_does_not_overflow_the_waiting_calls(app):
    def act(message):
        if message.data == 0:
            raise RuntimeError("bad message")

    app.act = act
    await app.start(on_error=None)
    for first in range(0, 1200, 300):
        await app.arrive(*range(first, first + 300), wait_s=9)

    assert (app.saved, app.counts) == ([*range(1, 1200)], {"callback_failures": 1})


@with_app
async def test_checkpoint_of_a_handler_does_not_pass_a_failed_message(app):
    async def handler(hold):
        app.open(hold)
        for position in (1, 2, 3):
            await app.deliver(position)
            hold.note_checkpoint(position)
        await app.exit.wait()

    def act(message):
        if message.data == 2:
            raise KeyError("price")

    app.act = act
    await app.start(handler, on_error=None)
    assert (app.saved, app.runs[0].last_checkpoint) == ([1], 1)

    app.act = None
    await asyncio.sleep(6)
    assert (app.saved, app.counts) == ([1, 2, 3], {})


@with_app
async def test_calls_run_one_at_a_time_in_order(app):
    async def act(message):
        app.saved.append(-message.data)
        await asyncio.sleep(1 / message.data)

    app.act = act
    await app.start()
    await app.arrive(1, 2)
    await app.arrive(3, wait_s=3)

    assert app.saved == [-1, 1, -2, 2, -3, 3]
    assert inspect.iscoroutinefunction(app.deliver)


@pytest.mark.parametrize("blocking", [False, True])
@with_app
async def test_batch_callback_gets_lists_of_one(app, blocking):
    def plain(messages):
        if app.is_down:
            raise ConnectionError
        if messages[0].data == 2:
            raise Permanent("bad message")
        app.saved.append([message.data for message in messages])

    async def save(messages):
        plain(messages)

    app.is_down = True
    app.redelivered = True
    await app.start(callback=plain if blocking else save, batch=100)
    await app.arrive(1, 2, 3, wait_s=3)
    app.is_down = False
    await app.join_sdk()

    assert (app.saved, app.acknowledged, app.counts) == ([[1], [3]], [1, 2, 3], {"callback_failures": 1})


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(("batch", "warnings"), [(100, 1), (1, 0), (None, 0)])
@with_app
async def test_batch_without_effect_is_reported_once(app, caplog, batch, warnings):
    await app.start(batch=batch)
    await app.drm.add(Resource("other", kind="sdk"))
    await app.drm.reconnect("r")
    await asyncio.sleep(10)

    assert len(app.runs) == 3
    assert sum("deliver(rows)" in text for text in caplog.messages) == warnings


@with_app
async def test_messages_need_no_iteration_of_the_loop_each(app):
    """Each iteration may include the slow callback of another resource."""
    iterations = []

    async def count():
        while True:
            iterations.append(None)
            await asyncio.sleep(0)

    await app.start()
    app.act = lambda message: asyncio.sleep(0) if message.data == 0 else None
    counting = asyncio.create_task(count())
    await asyncio.gather(*map(app.receive, range(100)))
    for data in range(100, 200):
        await app.receive(data)
    counting.cancel()

    assert app.saved == [*range(200)] and len(iterations) < 20


@with_app
async def test_handler_delivers_and_restarts_with_eager_tasks(app, caplog):
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    app.act = lambda message: asyncio.sleep(0.1) if message.data == 0 else None
    await app.start()
    await app.arrive(*range(900), wait_s=1)
    await app.drm.reconnect("r")
    await asyncio.sleep(1)

    assert (app.acknowledged, len(app.runs), app.logouts, events(caplog)) == ([*range(900)], 2, 1, [])


@with_app
async def test_message_of_a_cancelled_call_stays_queued(app):
    app.takes_s = 1
    await app.start()
    await app.arrive(1, 2, 3)
    app.tasks[1].cancel()
    await app.join_sdk()

    assert (app.saved, app.cancelled, app.counts) == ([1, 2, 3], [2], {})


@with_app
async def test_cancelled_callback_is_counted_and_the_next_one_runs(app):
    app.takes_s = 1
    await app.start()
    await app.arrive(1, 2)
    app.tasks[0].cancel()
    await app.join_sdk()

    assert (app.saved, app.cancelled, app.counts) == ([2], [1], {"dropped_messages": 1})


@pytest.mark.parametrize("in_task", [False, True])
@with_app
async def test_callback_that_delivers_gets_an_error(app, in_task, caplog):
    app.act = lambda message: asyncio.create_task(app.deliver(2)) if in_task else app.deliver(2)
    await app.start()
    await app.arrive(1)

    assert (app.saved, app.counts) == ([], {"callback_failures": 1} | ({"dropped_messages": 1} if in_task else {}))
    assert "a callback cannot deliver a message" in caplog.text


@with_app
async def test_message_from_a_task_of_the_running_callback_is_not_lost_silently(app, caplog):
    """The callback may be waiting for that task, so it is rejected. But an SDK swallows the error."""

    async def subscribe(message):
        await asyncio.gather(app.receive(2), return_exceptions=True)

    await app.start(callback=subscribe)
    await app.arrive(1)

    assert app.counts == {"dropped_messages": 1}
    assert "messages are lost" in caplog.text


@pytest.mark.parametrize("factory", [None, asyncio.eager_task_factory], ids=["default", "eager"])
@with_app
async def test_task_of_an_earlier_callback_may_deliver(app, factory):
    asyncio.get_running_loop().set_task_factory(factory)
    app.act = lambda message: message.data == 1 and app.tasks.append(asyncio.create_task(app.receive(2)))
    await app.start()
    await app.arrive(1)

    assert app.saved == [1, 2]


@pytest.mark.parametrize("ports", [[], [9]])
@with_app
async def test_callback_only_counts_as_part_of_a_handler_with_guard_ports(app, ports):
    """Otherwise the tasks that it starts, such as those of a pool, would be reported as left running."""
    seen = []

    async def handler(hold):
        await hold.deliverer("save")(1)
        seen.append(CURRENT_RUN.get() is not None)
        await app.exit.wait()

    app.act = lambda message: seen.append(CURRENT_RUN.get() is not None)
    await app.start(handler, guard_ports=ports)

    assert seen == [bool(ports), True]


# --- getting a deliverer ---------------------------------------------------------------------------------------------


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("blocking", [False, True])
@pytest.mark.parametrize(
    ("name", "state", "detail"),
    [
        ("other", "quarantined", "no callback 'other' is registered on node 'a'"),
        ("", "failed", "needs the name of an on_message callback"),
        (5, "failed", "needs the name of an on_message callback"),
        ("save", "failed", 'without on_error="skip"'),
    ],
)
@with_app
async def test_unusable_callback_is_rejected(app, name, state, detail, blocking):
    def plain(hold):
        hold.deliverer(name, redelivered=True)

    async def handler(hold):
        plain(hold)

    await app.start(plain if blocking else handler, on_error="skip")

    assert app.row["state"] == state and detail in app.row["detail"]


@pytest.mark.costly
@with_app
async def test_built_in_kind_has_no_deliverer(app):
    app.drm.on_request("hook")(lambda request: request.hold.deliverer("save"))
    await app.start()
    await app.drm.add(Resource("poll", kind="http_poll", url="http://127.0.0.1:1", interval=60, on_request="hook"))
    await asyncio.sleep(65)

    assert "deliverer is for custom kinds" in next(row for row in app.drm.resources() if row["id"] == "poll")["detail"]


@with_app
async def test_deliverer_belongs_to_its_run(app, caplog):
    messages = []
    app.act = messages.append
    await app.start()
    await app.arrive(1)
    old = app.deliver
    await app.drm.reconnect("r")
    await asyncio.sleep(1)

    await app.arrive(2)
    messages[0].fail(Permanent("too late"))
    app.deliver = old
    await app.arrive(3, 4)

    assert (app.saved, app.cancelled, app.counts) == ([1, 2], [3, 4], {"dropped_messages": 2})
    assert events(caplog) == ["callback.abandoned"]
    assert len(app.runs) == 2 and app.row["state"] == "open"


@with_app
async def test_no_deliverer_between_runs(app):
    async def handler(hold):
        app.runs.append(hold)
        raise Temporary("later", delay=60)

    await app.start(handler)

    with pytest.raises(Fenced, match="is not running"):
        app.runs[0].deliverer("save")


# --- the end of a run ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ending", ["release", "reconnect", "exit"])
@with_app
async def test_waiting_calls_get_a_limited_time(app, ending, caplog):
    app.takes_s = 0.45
    await app.start()
    await app.arrive(*range(20))

    app.exit.set() if ending == "exit" else await (app.release() if ending == "release" else app.drm.reconnect("r"))
    await app.join_sdk()

    # They get half of close_timeout. A removal first waits for the running callback, and a restart first gives them a
    # quarter of drain_timeout.
    count = {"exit": 4, "release": 5, "reconnect": 16}[ending]
    assert app.saved == app.acknowledged == [*range(count)] and sorted(app.cancelled) == [*range(count, 20)]
    assert app.counts == {"dropped_messages": 20 - count} and f"dropped in this run: {20 - count}" in caplog.text
    assert "resource.close_overdue" not in events(caplog)
    assert not any(task.cancelling() for task in app.tasks)


@with_app
async def test_stop_reports_what_it_has_lost(app, caplog):
    app.is_down = True
    await app.start()
    await app.arrive(1, 2)
    await app.drm.stop()

    assert "this stop has lost 2 undelivered messages" in caplog.text


@with_app
async def test_release_does_not_interrupt_the_calls_of_an_exited_handler(app):
    app.takes_s = 0.3
    await app.start()
    await app.arrive(1, 2, 3, 4)
    app.exit.set()
    await app.release()

    assert app.saved == [1, 2, 3, 4]


@pytest.mark.parametrize("gets_it_late", [False, True])
@with_app
async def test_finally_block_may_deliver(app, gets_it_late, caplog):
    async def handler(hold):
        deliver = None if gets_it_late else hold.deliverer("save")
        try:
            await app.exit.wait()
        finally:
            for data in (1, 2):
                await (deliver or hold.deliverer("save"))(data)

    app.takes_s = 0.5
    await app.start(handler)
    await app.release()

    assert (app.saved, events(caplog)) == ([1, 2], [])


@pytest.mark.parametrize("redelivered", [False, True])
@with_app
async def test_release_of_a_reading_loop_loses_and_repeats_nothing(app, redelivered):
    taken, noted = [], []

    async def handler(hold):
        deliver = hold.deliverer("save", redelivered=redelivered)
        while True:
            taken.append(len(taken))
            await deliver(taken[-1])
            noted.append(taken[-1])

    app.takes_s = 0.3
    await app.start(handler)
    await app.release()

    assert app.saved == (noted if redelivered else taken) and app.counts == {}


@with_app
async def test_no_message_is_delivered_after_a_withdrawn_one(app):
    """The acknowledgement of the later message might cover both."""

    async def close():
        app.tasks[2].cancel()
        await app.join_sdk()

    app.takes_s, app.redelivered, app.on_close = 0.3, True, close
    await app.start()
    await app.arrive(1, 2, 3, 4)
    await app.release()

    assert app.acknowledged == [1] and 4 not in app.saved


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("redelivered", [False, True])
@pytest.mark.parametrize("ending", ["release", "late renewal"])
@pytest.mark.parametrize("trouble", ["fails", "fails later", "hangs"])
@with_app
async def test_stuck_callback_does_not_keep_the_sdk_from_closing(app, trouble, ending, redelivered, caplog):
    app.on_close, app.redelivered = app.join_sdk, redelivered
    app.is_down, app.takes_s = trouble != "hangs", {"fails": 0, "fails later": 0.5, "hangs": 999}[trouble]
    await app.start()
    await app.arrive(1, 2, 3)

    if ending == "release":
        await app.release()
    else:
        context_of(app.runs[0]).owner._watched._cancel_early()
        await asyncio.sleep(context_of(app.runs[0]).services.lease.close_s * 0.9)

    is_buffered = trouble != "hangs" and not redelivered
    assert (app.acknowledged, sorted(app.cancelled), app.logouts) == ([], [1, 2, 3], 1)
    # Buffered messages outlive a run that ends for a late renewal.
    is_lost = not redelivered and not (is_buffered and ending == "late renewal")
    assert app.counts == ({"dropped_messages": 3} if is_lost else {})
    assert ("callback.abandoned" in events(caplog)) == is_lost
    assert "resource.close_overdue" not in events(caplog)


@pytest.mark.parametrize("redelivered", [False, True])
@with_app
async def test_lost_lease_ends_all_calls(app, redelivered):
    app.takes_s, app.redelivered = 1, redelivered
    await app.start(guarded=True)
    await app.arrive(1, 2)

    context_of(app.runs[0]).services.lease.deadline = 0.0
    app.drm._node.agent.force_close_expired()
    await app.arrive(3, wait_s=2)

    assert (app.saved, app.acknowledged, sorted(app.cancelled)) == ([], [], [1, 2, 3])
    assert app.counts == ({} if redelivered else {"dropped_messages": 3})


@pytest.mark.parametrize("redelivered", [False, True])
@with_app
async def test_expiry_that_only_the_call_notices_cancels_the_handler(app, redelivered, caplog):
    """An SDK may call from the handler's own task, and would swallow Fenced."""

    async def handler(hold):
        app.open(hold)
        if len(app.runs) == 1:
            deadline, context_of(hold).services.lease.deadline = context_of(hold).services.lease.deadline, 0.0
            asyncio.get_running_loop().call_soon(setattr, context_of(hold).services.lease, "deadline", deadline)
            await app.receive(1)
        await app.exit.wait()

    app.redelivered = redelivered
    await app.start(handler, guarded=True)
    await asyncio.sleep(5)

    assert (app.saved, app.cancelled, len(app.runs)) == ([], [1], 2)
    assert app.counts == ({} if redelivered else {"dropped_messages": 1})
    assert events(caplog) == ["callback.abandoned"] * (not redelivered)


@with_app
async def test_release_waits_for_the_thread_of_a_callback(app):
    def save(message):
        threading.Event().wait(3 * CLOSE_S)
        app.saved.append(message.data)

    app.drm.on_released(lambda hold: app.saved.append("released"))
    await app.start(callback=save)
    await app.arrive(1)
    await app.release()
    assert app.saved == [] and context_of(app.runs[0]).owner.condition.value == "stuck"

    await asyncio.sleep(3 * CLOSE_S)
    assert app.saved == [1, "released"]


# --- the methods of a message ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("handler_exits", [False, True])
@with_app
async def test_fail_stops_the_handler_with_that_error(app, handler_exits):
    def act(message):
        message.reconnect()
        message.fail(Permanent("revoked"))
        message.fail(Temporary("second"))

    app.act, app.takes_s = act, 0.2
    await app.start()
    await app.arrive(1)
    if handler_exits:
        app.exit.set()
    await asyncio.sleep(10)

    assert (app.row["state"], app.row["detail"]) == ("failed", "revoked")
    assert (app.saved, app.acknowledged, app.logouts, len(app.runs)) == ([1], [1], 1, 1)


@with_app
async def test_reconnect_restarts_the_handler_with_new_state(app, caplog):
    states = []

    def act(message):
        message.state[message.data] = True
        states.append([*message.state])
        if message.data < 3:
            message.reconnect("gap")

    app.act = act
    await app.start()
    await app.arrive(1, 2, wait_s=5)
    await app.arrive(3)

    assert (app.saved, states, len(app.runs), events(caplog)) == ([1, 2, 3], [[1], [1, 2], [3]], 2, [])


@pytest.mark.parametrize("on_error", ["skip", "retry"])
@with_app
async def test_raising_reconnect_drops_the_messages_and_restarts_the_handler(app, on_error):
    def act(message):
        raise Reconnect("gap")

    app.act, app.takes_s = act, 0.1
    await app.start(on_error=on_error)
    await app.arrive(1, 2, wait_s=5)

    assert (app.acknowledged, sorted(app.cancelled), app.counts) == ([], [1, 2], {"dropped_messages": 2})
    assert (len(app.runs), app.row["state"]) == (2, "open")


@with_app
async def test_close_that_waits_for_an_unhandled_call_needs_few_iterations_of_the_loop(app):
    """Each iteration may include the slow callback of another resource, and a close has little time."""

    async def on_close():
        while not app.cancelled:
            iterations.append(None)
            await asyncio.sleep(0)

    iterations = []
    app.is_down, app.on_close, app.redelivered = True, on_close, True
    await app.start()
    await app.arrive(1)

    await app.release()

    assert app.cancelled == [1] and len(iterations) <= 3


@with_app
async def test_reply_and_checkpoint_reach_the_hold(app):
    sent = []

    async def send(data):
        sent.append(data)
        if len(sent) == 1:
            raise Temporary("not yet")

    async def act(message):
        await message.reply({"ack": message.data})
        await message.checkpoint(message.data)

    app.act = act
    await app.start()
    app.runs[0].on_send(send)
    await app.arrive(7, wait_s=10)

    assert (len(sent), app.saved, app.runs[0].last_checkpoint, len(app.runs)) == (2, [7], 7, 1)


@with_app
async def test_reply_without_a_sender_is_a_logged_error(app, caplog):
    app.act = lambda message: message.reply("hello")
    await app.start()
    await app.arrive(1)

    assert app.counts == {"callback_failures": 1} and "hold.on_send" in caplog.text


@with_app
async def test_reply_on_a_broken_connection_restarts_the_handler(app):
    """The handler waits for the callback, so it cannot notice that itself."""

    async def send(data):
        if len(app.runs) == 1:
            raise BrokenPipeError

    async def handler(hold):
        app.open(hold)
        hold.on_send(send)
        await app.receive(1)
        await app.exit.wait()

    app.act = lambda message: message.reply("hello")
    await app.start(handler)
    await asyncio.sleep(5)

    assert (app.cancelled, app.saved, app.acknowledged, app.counts) == ([1], [1], [1], {"callback_failures": 1})


# --- threads ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("blocking_handler", [False, True])
@pytest.mark.parametrize("blocking_callback", [False, True])
@with_app
async def test_callback_runs_on_the_loop_or_in_the_pool(app, blocking_handler, blocking_callback):
    def plain(message):
        app.saved.append((threading.current_thread().name.startswith("pydrm-callback"), log_context()["resource"]))
        assert blocking_callback or threading.current_thread() is threading.main_thread()

    async def save(message):
        plain(message)

    await app.start(app.blocking_handler if blocking_handler else None, callback=plain if blocking_callback else save)
    await (app.arrive_in_threads if blocking_handler else app.arrive)(1)
    await asyncio.sleep(1)

    assert (app.saved, app.acknowledged) == ([(blocking_callback, "r")], [1])


@with_app
async def test_threads_wait_through_an_outage(app):
    app.is_down = True
    await app.start(app.blocking_handler)
    await app.arrive_in_threads(1, 2, 3)
    await asyncio.sleep(10)
    app.is_down = False
    await asyncio.sleep(6)

    assert app.saved == sorted(app.acknowledged) == [1, 2, 3]


@with_app
async def test_threads_get_half_of_close_timeout_and_then_fenced(app):
    app.takes_s = 0.45
    await app.start(app.blocking_handler)
    app.runs[0].on_release(lambda: threading.Event().wait(0.05))
    await app.arrive_in_threads(*range(8))
    await app.release()
    await app.arrive_in_threads(8)

    assert app.saved == app.acknowledged == [0, 1, 2, 3, 4] and sorted(app.cancelled) == [5, 6, 7, 8]
    assert app.counts == {"dropped_messages": 4}


@with_app
async def test_blocking_handler_may_deliver_while_releasing(app):
    def handler(hold):
        app.blocking_handler(hold)
        app.deliver(1)

    await app.start(handler)
    await app.release()

    assert app.saved == [1]


@with_app
async def test_thread_is_fenced_while_the_loop_is_blocked(app):
    app.takes_s = 999
    await app.start(app.blocking_handler, guarded=True)
    await app.arrive_in_threads(1)

    context_of(app.runs[0]._hold).services.lease.deadline = 0.0
    app.clock.advance(1.5)
    app.clock.run_threads()

    assert app.cancelled == [1]


@pytest.mark.parametrize("has_lease", [True, False])
@with_app
async def test_close_hook_delivers_only_while_the_lease_lasts(app, has_lease):
    class Hooks:
        def open(self, hold):
            app.open(hold)

        async def close(self, hold):
            if not has_lease:
                # This happens after the check on the event loop, and before the thread starts.
                app.drm._callback_threads._pool.submit_for = expiring(hold, app.drm._callback_threads._pool.submit_for)
            with contextlib.suppress(asyncio.CancelledError):
                await app.receive(1)

    def expiring(hold, submit):
        def expire_and_submit(*arguments):
            context_of(hold).services.lease.deadline = 0.0
            return submit(*arguments)

        return expire_and_submit

    await app.start(Hooks, callback=lambda message: app.saved.append(message.data), guarded=True)
    await app.release()

    assert app.saved == app.acknowledged == [1] * has_lease


@with_app
async def test_blocking_callback_that_delivers_gets_an_error(app, caplog):
    await app.start(app.blocking_handler, callback=lambda message: app.deliver(2))
    await app.arrive_in_threads(1)
    await asyncio.sleep(1)

    assert app.acknowledged == [1] and "a callback cannot deliver a message" in caplog.text


@with_app
async def test_blocking_callback_can_fail_a_blocking_handler(app):
    await app.start(app.blocking_handler, callback=lambda message: message.fail(Permanent("revoked")))
    await app.arrive_in_threads(1)
    await asyncio.sleep(2)

    assert (app.acknowledged, app.row["state"], app.row["detail"]) == ([1], "failed", "revoked")


def test_call_from_another_event_loop_runs_the_callback_on_that_of_the_app():
    async def scenario():
        loops, delivers = [], asyncio.Queue()

        async def save(message):
            loops.append(asyncio.get_running_loop())

        async def handler(hold):
            delivers.put_nowait(hold.deliverer("save"))
            await asyncio.Event().wait()

        held = Held(FunctionKind(handler), Resource("r", kind="sdk"), callbacks={"save": save})
        await asyncio.to_thread(asyncio.run, (await delivers.get())(1))
        await held.release()
        assert loops == [asyncio.get_running_loop()]

    asyncio.run(scenario())


@with_app
async def test_handler_that_exits_during_a_release_leaves_its_buffered_messages_their_time(app):
    app.is_down = True
    await app.start()
    await app.arrive(1, 2, 3, wait_s=1)
    app.is_down, app.takes_s = False, 0.5

    await app.drm.add(Resource("r", kind="sdk", changed=True))
    await asyncio.sleep(0.2)
    app.exit.set()

    await asyncio.sleep(3)
    assert (app.saved, app.counts) == ([1, 2, 3], {})


@with_app
async def test_handler_that_makes_one_call_at_a_time_reads_on_during_an_outage(app):
    app.is_down = True
    await app.start()
    began_at = app.clock.now()

    for number in range(20):
        await app.deliver(number)

    assert (round(app.clock.now() - began_at), app.saved) == (8, [])
    app.is_down = False
    await asyncio.sleep(11)
    assert (app.saved, app.counts) == ([*range(20)], {})


@with_app
async def test_bad_message_does_not_stall_a_reader_whose_calls_have_overlapped(app):
    async def act(message):
        if message.data != "heartbeat":
            await asyncio.sleep(0.1)
        if message.data == 0:
            raise RuntimeError("bad message")

    async def read(*messages):
        for data in messages:
            await app.deliver(data)

    app.act = act
    await app.start(on_error=None)

    await asyncio.gather(read(0, 1, 2), read("heartbeat", "heartbeat"))

    assert ([one for one in app.saved if one != "heartbeat"], app.counts) == ([1, 2], {"callback_failures": 1})


@with_app
async def test_first_checkpoint_of_a_handler_waits_for_its_buffered_message(app):
    async def handler(hold):
        app.open(hold)
        for position in range((hold.last_checkpoint or 0) + 1, 3):
            await app.deliver(position)
            hold.note_checkpoint(position)
        await app.exit.wait()

    app.is_down = True
    await app.start(handler, on_error=None)
    await asyncio.sleep(30)

    await app.drm.add(Resource("r", kind="sdk", changed=True))
    await asyncio.sleep(10)
    app.is_down = False

    await asyncio.sleep(11)
    assert app.saved == [1, 2]


@pytest.mark.parametrize(
    ("names", "bad", "saved"),
    [(["save", "strict", "save"], {0, 1}, []), (["strict", "save", "save"], {1}, [0, 2])],
    ids=["is never dropped", "does not keep the others"],
)
@with_app
async def test_retried_message_beside_those_of_another_callback(app, names, bad, saved):
    def act(message):
        if message.data in bad:
            raise RuntimeError("bad message")

    app.act, app.is_down = act, True
    app.drm.on_message("strict", on_error="retry")(app.save)
    await app.start(on_error=None)
    for number, name in enumerate(names):
        await app.runs[0].deliverer(name)(number)
    app.is_down = False

    await asyncio.sleep(245)
    assert app.saved == saved


@with_app
async def test_waiting_calls_count_toward_the_memory_of_their_messages(app, monkeypatch):
    monkeypatch.setattr(space, "SPACE_BYTES", 100_000)
    app.is_down = True
    await app.start(on_error=None)

    await app.arrive(*range(100), wait_s=15)

    assert sum(not task.done() for task in app.tasks) <= 20
    assert len(app.cancelled) == app.counts["overflowed_messages"]


@pytest.mark.parametrize(
    ("passed", "state", "detail"),
    [
        ("registered", "open", ""),
        ("namesake", "failed", "save is not registered; put @drm.on_message above"),
        ("ambiguous", "failed", "'lossy' and 'save', with different options; pass one of those names"),
    ],
)
@with_app
async def test_function_must_stand_for_exactly_one_callback(app, passed, state, detail):
    async def save(message): ...

    async def handler(hold):
        hold.deliverer(save if passed == "namesake" else app.save)
        hold.ready()
        await app.exit.wait()

    if passed == "ambiguous":
        app.drm.on_message("lossy", on_error="skip")(app.save)
    await app.start(handler)

    assert app.row["state"] == state and detail in app.row["detail"]
