"""Slack apps as Bolt's tutorials write them, under `run`."""

import asyncio
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

import pytest

from tests.scenarios.sdks.bots import move, run, start
from tests.scenarios.sdks.endings import ENDINGS, losses, warnings
from tests.scenarios.sdks.host_apps import survive_own_cancellation
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow


class Listener:
    """Stores a text, and then waits: for *seconds* in an `AsyncApp`, and for `may_return` in a thread."""

    def __init__(self, bots, seconds=3600):
        self.bots, self.seconds = bots, seconds
        self.may_return = threading.Event()
        self.finished, self.cancelled = [], []
        bots.cleanups.callback(self.may_return.set)

    async def in_task(self, text):
        self.bots.stored.append(text)
        try:
            await asyncio.sleep(self.seconds)
        except asyncio.CancelledError:
            self.cancelled.append(text)
            raise
        self.finished.append(text)

    def in_thread(self, text):
        self.bots.stored.append(text)
        self.may_return.wait(PATIENCE_S)
        self.finished.append(text)


def async_app(bots, listener, node, **options):
    from slack_bolt.async_app import AsyncApp

    async def on_message(event):
        await listener(event["text"])

    async def echo(ack, command):
        await ack(f"{node} got {command['text']}")

    async def slowly(command):
        await listener(command["text"])

    app = AsyncApp(token=f"xoxb-ann-{node}", **options)
    return with_listeners(bots, app, on_message, echo, slowly)


def threaded_app(bots, listener, node, **options):
    from slack_bolt import App

    def on_message(event):
        listener(event["text"])

    def echo(ack, command):
        ack(f"{node} got {command['text']}")

    def slowly(command):
        listener(command["text"])

    app = App(token=f"xoxb-ann-{node}", token_verification_enabled=False, **options)
    return with_listeners(bots, app, on_message, echo, slowly)


def with_listeners(bots, app, on_message, echo, slowly):
    app.client.base_url = f"{bots.vendor.url}/api/"
    app.event("message")(on_message)
    app.command("/echo")(echo)
    app.command("/slow")(slowly)
    app.command("/lazy")(ack=echo, lazy=[slowly])
    return app


async def serve(bots, create_app, listener, *, close_timeout=2, before=None, **options):
    """Run one app on each node, which all its resources share."""
    from pydrm.integrations.slack_bolt import run

    def create_handler(node):
        app = create_app(bots, listener, node, **options)

        async def handler(hold):
            if before:
                await before()
            await run(hold, app, f"xapp-{hold.resource.id}-{node}")

        return handler

    # Bolt acknowledges an event before it calls the listener, unless it is told otherwise.
    bots.cleanups.callback(forget_early_acknowledgements, bots.vendor, options)
    return await start(bots, create_handler, close_timeout=close_timeout)


def forget_early_acknowledgements(vendor, options):
    if not options.get("process_before_response"):
        vendor.faults[:] = [fault for fault in vendor.faults if "acknowledged but not stored" not in fault]


async def send(bots, account=None, **options):
    """Send an event, and wait until its listener has begun and Slack has the acknowledgement."""
    account = account or bots.ann
    await bots.until(account.consumers)
    await bots.vendor.send(account, **options)
    await bots.until(lambda: account.sent in account.stored() & account.acknowledged)


# --- as without pydrm ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("create_app", [async_app, threaded_app])
def test_app_gets_events_and_responds_to_commands_across_moves(create_app):
    async def scenario(bots):
        nodes = await serve(bots, create_app, bots._store if create_app is async_app else bots.stored.append)

        for count, node in enumerate("bab", 1):
            await move(bots, node)
            await bots.verify()
            await bots.vendor.command(bots.ann, "/echo", "hi")
            await bots.until(lambda count=count: len(bots.ann.responses) == count)

        assert [response["text"] for response in bots.ann.responses] == ["b got hi", "a got hi", "b got hi"]
        assert (bots.stored, losses(nodes["a"]), losses(nodes["b"])) == (["ann 1", "ann 2", "ann 3"], 0, 0)

    run(scenario, "slack", in_real_time=create_app is threaded_app)


def test_client_of_an_app_keeps_its_user_agent():
    def create_app(bots, listener, node):
        apps.append(app := threaded_app(bots, listener, node))
        app.client.headers["User-Agent"] = "ours"
        return app

    async def scenario(bots):
        await serve(bots, create_app, bots.stored.append)

    apps = []
    run(scenario, "slack", in_real_time=True)

    assert [app.client.headers["User-Agent"] for app in apps] == ["ours", "ours"]


@pytest.mark.parametrize("create_app", [async_app, threaded_app])
def test_app_for_several_workspaces_runs_despite_a_token_that_bolt_ignores(create_app):
    def authorize(team_id):
        from slack_bolt.authorization import AuthorizeResult

        return AuthorizeResult(enterprise_id=None, team_id=team_id, bot_token="xoxb-ann-a", bot_user_id="U0")

    async def authorize_async(team_id):
        return authorize(team_id)

    def with_revoked_token(bots, listener, node):
        app = create_app(bots, listener, node, authorize=authorize_async if create_app is async_app else authorize)
        app.client.token = "xoxb-revoked-a"
        return app

    async def scenario(bots):
        await serve(bots, with_revoked_token, bots._store if create_app is async_app else bots.stored.append)
        await bots.verify()

    run(scenario, "slack", in_real_time=create_app is threaded_app)


def test_app_that_has_replaced_only_bolts_token_runs():
    """It was created with a placeholder, which stays in its client."""

    def create_app(bots, listener, node):
        app = async_app(bots, listener, node)
        app.client.token = "xoxb-placeholder-a"
        return app

    async def scenario(bots):
        await serve(bots, create_app, bots._store)
        await bots.verify()

        await bots.vendor.fail(500, path="auth.test")
        await bots.until(lambda: bots.row()["state"] == "retrying")

        # An outage is no reason to try the placeholder, whose rejection would be permanent.
        assert bots.vendor.rejections == 1

    run(scenario, "slack")


def test_app_that_has_replaced_only_the_token_of_its_client_keeps_running():
    """Bolt checks its own token only once, so that may expire."""

    def create_app(bots, listener, node):
        apps.append(app := async_app(bots, listener, node))
        return app

    async def scenario(bots):
        await serve(bots, create_app, bots._store)
        await bots.verify()

        for app in apps:
            app._token = "xoxb-expired-a"
        await bots.vendor.interrupt(bots.ann)
        await asyncio.sleep(30)

        await bots.verify()

    apps = []
    run(scenario, "slack")


def test_frame_that_is_not_json_is_ignored():
    async def scenario(bots):
        await serve(bots, async_app, bots._store)
        await bots.verify()
        [socket] = bots.ann.connections

        await socket.send_str("ping")

        await bots.verify()
        assert list(bots.ann.connections) == [socket]

    run(scenario, "slack")


# --- listeners at the end of a run -----------------------------------------------------------------------------------


def test_stop_waits_for_listeners_and_is_quiet():
    async def scenario(bots):
        listener = Listener(bots, 10)
        nodes = await serve(bots, async_app, listener.in_task, close_timeout=15)
        await send(bots)
        await bots.vendor.command(bots.ann, "/lazy", "lazy 1")
        await asyncio.sleep(1)

        await nodes["a"].stop()

        assert listener.finished == ["ann 1", "lazy 1"]
        await asyncio.sleep(30)
        assert (bots.stored, bots.ann.consumers(), warnings(bots)) == (["ann 1", "lazy 1"], ["b"], [])

    run(scenario, "slack")


def test_busy_app_loses_and_repeats_nothing_in_a_move():
    async def scenario(bots):
        listener = Listener(bots, 5)
        await serve(bots, async_app, listener.in_task, close_timeout=15)
        await send(bots)

        moving = asyncio.create_task(move(bots, "b"))
        await asyncio.sleep(1)
        await bots.vendor.command(bots.ann, "/echo", "hi")
        for _ in range(30):
            await bots.vendor.send(bots.ann)
            await asyncio.sleep(1)
        await moving

        await bots.until(lambda: len(listener.finished) == 31)
        assert (len(bots.stored), bots.ann.responses, warnings(bots)) == (31, [{"text": "a got hi"}], [])

    run(scenario, "slack")


def test_last_attempt_of_an_event_is_handled_while_a_move_waits():
    async def scenario(bots):
        listener = Listener(bots, 5)
        await serve(bots, async_app, listener.in_task, close_timeout=15)
        await send(bots)
        moving = asyncio.create_task(move(bots, "b"))
        await asyncio.sleep(1)

        await send(bots, retry_attempt=3)

        assert bots.ann.consumers() == ["a"]
        await moving
        assert listener.finished == ["ann 1", "ann 2"]

    run(scenario, "slack")


@pytest.mark.parametrize("end", ENDINGS)
def test_cancelled_listeners_of_acknowledged_requests_are_counted(end):
    async def scenario(bots):
        listener = Listener(bots)
        nodes = await serve(bots, async_app, listener.in_task)
        await send(bots)
        await bots.vendor.command(bots.ann, "/lazy", "lazy 1")
        await bots.until(lambda: bots.ann.responses)

        await end(bots, nodes)

        await asyncio.sleep(5)
        assert (sorted(listener.cancelled), losses(nodes["a"])) == (["ann 1", "lazy 1"], 2)
        assert warnings(bots).count("message.lost") == 1
        assert "resource.left_running" not in warnings(bots)

    run(scenario, "slack")


@pytest.mark.parametrize("before", [None, survive_own_cancellation])
@pytest.mark.parametrize(("cleanup_s", "expected"), [(0.5, ["began", "finished"]), (3600, ["began"])])
def test_cancelled_listener_may_clean_up_until_the_close_is_overdue(before, cleanup_s, expected):
    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            try:
                await asyncio.sleep(3600)
            finally:
                steps.append("began")
                await asyncio.sleep(cleanup_s)
                steps.append("finished")

        steps = []
        await serve(bots, async_app, listener, before=before)
        await send(bots)

        await move(bots, "b")

        assert steps == expected
        assert "resource.left_running" not in warnings(bots)

    run(scenario, "slack")


@pytest.mark.parametrize(("request_type", "lost"), [("event", 0), ("last attempt", 1), ("command", 1)])
def test_unacknowledged_request_is_only_counted_if_slack_does_not_repeat_it(request_type, lost):
    async def scenario(bots):
        listener = Listener(bots)
        nodes = await serve(bots, async_app, listener.in_task, process_before_response=True)
        if request_type == "command":
            await bots.vendor.command(bots.ann, "/slow", "slow 1")
        else:
            await bots.vendor.send(bots.ann, retry_attempt=3 * lost)
        await bots.until(lambda: bots.stored)
        listener.seconds = 0

        await move(bots, "b")

        assert (len(listener.cancelled), losses(nodes["a"])) == (1, lost)
        assert ("message.lost" in warnings(bots)) == bool(lost)
        await bots.verify()

    run(scenario, "slack")


def test_response_that_cannot_be_sent_is_counted():
    def create_app(bots, listener, node):
        app = async_app(bots, listener, node, process_before_response=True)

        @app.command("/late")
        async def late(ack):
            await listener("late 1")
            await ack("done")

        return app

    async def scenario(bots):
        listener = Listener(bots, 2)
        nodes = await serve(bots, create_app, listener.in_task)
        await bots.vendor.command(bots.ann, "/late", "")
        await bots.until(lambda: bots.stored)

        await bots.vendor.fail(502, path="apps.connections.open")
        bots.vendor.drop_websockets()

        await asyncio.sleep(5)
        assert (listener.finished, bots.ann.responses, losses(nodes["a"])) == (["late 1"], [], 1)

    run(scenario, "slack")


def test_no_request_is_handled_after_the_lease_has_expired():
    from pydrm.integrations._slack_requests import Requests

    hold, respond = mock.Mock(valid=False), mock.Mock()
    requests = Requests(hold, respond)

    requests.received({"type": "events_api", "retry_attempt": None})
    assert hold.note_loss.call_count == 0
    requests.received({"type": "slash_commands"})

    assert (respond.call_count, hold.note_loss.call_count) == (0, 1)


def test_move_waits_for_the_threads_of_an_app():
    async def scenario(bots):
        listener = Listener(bots)
        nodes = await serve(bots, threaded_app, listener.in_thread, close_timeout=PATIENCE_S)
        await send(bots)

        moving = asyncio.create_task(move(bots, "b"))
        await asyncio.sleep(1)
        assert bots.ann.consumers() == ["a"]
        listener.may_return.set()
        await moving

        assert (listener.finished, losses(nodes["a"])) == (["ann 1"], 0)

    run(scenario, "slack", in_real_time=True)


def test_abandoned_threads_are_counted_and_a_customer_that_shares_the_app_is_not_affected():
    async def scenario(bots):
        listener, bob = Listener(bots), bots.vendor.accounts["bob"]
        executor = ThreadPoolExecutor(3)
        nodes = await serve(bots, threaded_app, listener.in_thread, close_timeout=0.5, listener_executor=executor)
        await send(bots)
        await bots.vendor.command(bots.ann, "/lazy", "lazy 1")
        await bots.until(lambda: bots.ann.responses and "lazy 1" in bots.stored)
        await send(bots, bob)
        for account in (bots.ann, bob):  # these wait for a thread
            await bots.vendor.send(account)
        await bots.until(lambda: 2 in bots.ann.acknowledged & bob.acknowledged)

        await move(bots, "b")

        assert losses(nodes["a"]) == 3
        listener.may_return.set()
        await asyncio.to_thread(executor.shutdown)
        assert sorted(listener.finished) == ["ann 1", "bob 1", "bob 2", "lazy 1"]

    run(scenario, "slack", ("ann", "bob"), in_real_time=True)


def test_thread_that_outlives_the_run_starts_no_listener_for_an_event_that_is_repeated():
    def create_app(bots, listener, node):
        app = threaded_app(bots, listener, node, listener_executor=executor)

        @app.middleware
        def wait_on_a(next):
            if node == "a":
                threads.append(threading.current_thread())
                may_continue.wait(PATIENCE_S)
            next()

        return app

    async def scenario(bots):
        nodes = await serve(bots, create_app, bots.stored.append, close_timeout=0.5)
        await bots.until(bots.ann.consumers)
        await bots.vendor.send(bots.ann)
        await bots.until(lambda: threads)

        await move(bots, "b")
        await bots.until(lambda: bots.stored)
        may_continue.set()

        await asyncio.to_thread(threads[0].join)
        await asyncio.to_thread(executor.shutdown)
        assert (bots.stored, losses(nodes["a"])) == (["ann 1"], 0)

    executor, may_continue, threads = ThreadPoolExecutor(1), threading.Event(), []
    run(scenario, "slack", in_real_time=True)


def test_move_neither_awaits_nor_cancels_the_listeners_of_a_customer_that_shares_the_async_app():
    async def scenario(bots):
        listener = Listener(bots, 14)
        await serve(bots, async_app, listener.in_task, close_timeout=20)
        await send(bots, bots.vendor.accounts["bob"])

        await move(bots, "b")

        assert (listener.finished, listener.cancelled) == ([], [])
        await bots.until(lambda: listener.finished)
        assert warnings(bots) == []

    run(scenario, "slack", ("ann", "bob"))


# --- errors ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("create_app", [async_app, threaded_app])
def test_event_of_a_workspace_without_a_token_is_repeated_and_finally_counted(create_app):
    async def authorize_async(team_id):
        return None

    def without_installation(bots, listener, node):
        return create_app(bots, listener, node, authorize=authorize_async if is_async else lambda team_id: None)

    async def scenario(bots):
        nodes = await serve(bots, without_installation, bots._store if is_async else bots.stored.append)
        await bots.until(bots.ann.consumers)

        for retry_attempt in range(4):
            await bots.vendor.send(bots.ann, retry_attempt)
        await bots.until(lambda: bots.ann.responses)  # the acknowledgement has Bolt's text

        assert (len(bots.ann.responses), bots.stored, losses(nodes["a"])) == (1, [], 1)

    is_async = create_app is async_app
    run(scenario, "slack", in_real_time=not is_async)


def test_event_is_not_acknowledged_if_bolt_cannot_check_the_token():
    async def scenario(bots):
        await serve(bots, async_app, bots._store, process_before_response=True)
        bots.vendor._failure, bots.vendor._failing_path = (500, 0), "auth.test"

        await bots.vendor.send(bots.ann)
        await asyncio.sleep(5)

        assert (bots.vendor.rejections, bots.ann.acknowledged, bots.ann.responses) == (1, set(), [])

    run(scenario, "slack")


@pytest.mark.parametrize(
    ("reason", "cause"),
    [("link_disabled", "Socket Mode is turned off"), ("too_many_websockets", "the app has too many connections")],
)
def test_reason_for_a_disconnect_is_reported(reason, cause):
    async def scenario(bots):
        await serve(bots, async_app, bots._store)

        await bots.vendor.push(bots.ann, {"type": "disconnect", "reason": reason})

        await bots.until(lambda: bots.row()["cause"] == cause)
        await bots.verify()

    run(scenario, "slack")


@pytest.mark.parametrize("error", ["token_revoked", "token_expired", "missing_scope"])
def test_rejected_token_is_reported_but_not_revealed(error, caplog):
    async def scenario(bots):
        await serve(bots, async_app, bots._store)
        bots.vendor.token_error = error
        await bots.vendor.fail(502, path="/link")
        await bots.until(lambda: "502" in bots.row()["detail"])
        shown = str(bots.row())

        await bots.vendor.revoke(bots.ann)

        await bots.until(lambda: bots.row()["cause"] == "Slack rejected the token")
        shown += f"{bots.row()} {bots.drm.history('ann')} {caplog.text}"
        assert [secret for secret in ("xoxb-", "xapp-", "ticket=") if secret in shown] == []

    caplog.set_level(logging.DEBUG, "pydrm")
    run(scenario, "slack")


def test_argument_that_is_not_an_app_is_rejected():
    from pydrm import Permanent
    from pydrm.integrations.slack_bolt import run

    with pytest.raises(Permanent, match="App or AsyncApp, not partial"):
        asyncio.run(run(None, partial(async_app), "xapp-1"))


# --- Bolt's undocumented names ---------------------------------------------------------------------------------------


def test_listener_tasks_are_from_the_expected_modules():
    from pydrm.integrations._slack_requests import LISTENER_MODULES

    async def scenario(bots):
        async def listener(text):
            modules.append(asyncio.current_task().get_coro().cr_frame.f_globals["__name__"])

        await serve(bots, async_app, listener)
        await bots.vendor.send(bots.ann)
        await bots.vendor.command(bots.ann, "/lazy", "")
        await bots.until(lambda: len(modules) == 2)

    modules = []
    run(scenario, "slack")

    assert LISTENER_MODULES == ("slack_bolt.listener.", "slack_bolt.lazy_listener.")
    assert [module.rpartition(".")[0] + "." for module in modules] == list(LISTENER_MODULES)


def test_app_runs_if_those_modules_are_renamed(monkeypatch):
    async def scenario(bots):
        listener = Listener(bots, 20)
        await serve(bots, async_app, listener.in_task)
        await send(bots)

        await move(bots, "b")

        await bots.verify()
        await bots.until(lambda: len(listener.finished) == 2)
        assert warnings(bots) == ["resource.left_running"]

    monkeypatch.setattr("pydrm.integrations._slack_requests.LISTENER_MODULES", ("renamed.",))
    run(scenario, "slack")


def test_app_has_the_expected_executors():
    from slack_bolt import App

    executor = ThreadPoolExecutor(1)

    runner = App(token="xoxb-1", token_verification_enabled=False, listener_executor=executor).listener_runner

    assert runner.listener_executor is runner.lazy_listener_runner.executor is executor


@pytest.mark.parametrize("name", ["listener_runner", "listener_executor", "lazy_listener_runner", "executor", "_token"])
def test_app_runs_without_such_an_attribute(name, monkeypatch):
    def without_name(owner, wanted, default):
        return default if wanted == name else getattr(owner, wanted, default)

    async def scenario(bots):
        await serve(bots, threaded_app, bots.stored.append)
        await bots.verify()
        await bots.vendor.command(bots.ann, "/lazy", "lazy 1")
        await bots.until(lambda: "lazy 1" in bots.stored)

    # Bolt itself still needs the attribute.
    for module in ("_slack_requests", "slack_bolt"):
        monkeypatch.setattr(f"pydrm.integrations.{module}.getattr", without_name, raising=False)
    run(scenario, "slack", in_real_time=True)


def test_executor_of_a_watched_app_still_serves_other_callers():
    from slack_bolt import App

    from pydrm.integrations._slack_requests import watch_threads

    app = App(token="xoxb-1", token_verification_enabled=False)
    watch_threads(app)
    executor = app.listener_runner.listener_executor

    watch_threads(app)

    assert app.listener_runner.listener_executor is executor
    with executor:
        assert executor.submit(int, "11", base=2).result() == 3
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(int)
