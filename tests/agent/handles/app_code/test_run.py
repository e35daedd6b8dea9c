"""The rules for application code, and for the run of a handler, in virtual time."""

import asyncio
import contextlib
import dataclasses
import logging

import pytest

from pydrm import ConfigurationError, Elsewhere, Message, Permanent, Reconnect, Temporary, Unavailable, log_context
from pydrm.agent.handles.app_code.hooks import HoldHooks
from pydrm.agent.handles.app_code.run import CURRENT_CALL, AppFailed, AtRelease, HandlerFailed, run_app
from pydrm.agent.handles.handle import OPENING_S, Handle
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.outcomes.failure import FailedAttempt, Origin
from pydrm.agent.handles.outcomes.progress import SHORT_SESSION_S
from pydrm.agent.handles.work.calls import NotCalled
from pydrm.agent.handles.work.closing import Releasing
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.failures import Fault
from pydrm.handlers.delivery.calling import MessageCall
from pydrm.handlers.delivery.counters import Counts
from tests.agent.agent_cluster import run_scenario, until
from tests.agent.handles.handlers import forever, in_virtual_time, logged_runs, start, stay_open, time_out_by_hand


async def stray_cancellation(*_):
    future = asyncio.get_running_loop().create_future()
    future.cancel()
    await future


def raising(error):
    def function(*_):
        raise error

    return function


# --- run_app ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("function", [raising(KeyError("id")), raising(StopIteration()), stray_cancellation])
@in_virtual_time
async def test_unexpected_exception_becomes_a_failed_attempt(function):
    _, handle = await start()

    with pytest.raises(AppFailed, match=r"^hook failed: \w+.* \(line \d+ of test_run.py\)$") as failed:
        await run_app(handle.context, "hook", function)

    assert FailedAttempt.of(failed.value).origin is Origin.APP


@pytest.mark.parametrize("error", [Temporary, Permanent, Reconnect, Elsewhere])
@in_virtual_time
async def test_handler_errors_keep_their_type_and_are_redacted(error):
    _, handle = await start()
    handle.context.hold.secret("hunter2")

    with pytest.raises(error, match=r"^wrong password \{redacted\}$") as failed:
        await run_app(handle.context, "hook", raising(error("wrong password hunter2")))

    assert FailedAttempt.of(failed.value).origin is Origin.APP


def in_task_group(*functions):
    async def task(function, hold):
        await function(hold)

    async def run(hold):
        async with asyncio.TaskGroup() as tasks:
            for function in functions:
                tasks.create_task(task(function, hold))

    return run


@in_virtual_time
async def test_permanent_in_a_task_group_counts_beside_a_failed_heartbeat():
    _, handle = await start(in_task_group(raising(ConnectionResetError()), raising(Permanent("login rejected"))))

    await asyncio.sleep(60)

    assert (handle.condition, handle.detail) == (Condition.FAILED, "login rejected")


async def send_too_early(hold):
    await hold.send("ping")


async def record_invalid_checkpoint(hold):
    hold.note_checkpoint(object())


async def fail_when_cancelled(hold):
    try:
        await forever()
    finally:
        raise Permanent("not logged in")


@pytest.mark.parametrize(
    ("functions", "detail"),
    [
        ([send_too_early], "Permanent: the handler of resource 'r' does not send"),
        ([record_invalid_checkpoint], "InvalidResource: "),
        ([fail_when_cancelled, raising(ConnectionResetError("lost"))], "ConnectionResetError: lost"),
    ],
)
@in_virtual_time
async def test_task_group_is_retried_unless_the_app_has_decided_otherwise(functions, detail):
    _, handle = await start(in_task_group(*functions))

    await until(lambda: handle.has_failed)

    assert handle.condition is Condition.RETRYING
    assert handle.detail.startswith(detail)


@pytest.mark.parametrize(
    ("errors", "counts"),
    [
        ([Temporary("a", delay=5), Temporary("b", delay=60)], "b"),
        ([Permanent("a"), Temporary("b", delay=60)], "b"),
        ([Reconnect("a"), Permanent("b"), Temporary("c")], "b"),
        ([Temporary("a"), Permanent("b")], "a"),
    ],
)
@in_virtual_time
async def test_longest_delay_or_first_failure_of_a_task_group_counts(errors, counts):
    _, handle = await start()

    with pytest.raises((Temporary, Permanent), match=f"^{counts}$"):
        await run_app(handle.context, "hook", in_task_group(*map(raising, errors)), handle.context.hold, is_hook=True)


@pytest.mark.parametrize("error", [Temporary, Unavailable])
@in_virtual_time
async def test_task_group_of_a_callback_may_ask_for_redelivery(error):
    """A Redis stream lets both errors through, and otherwise drops the entry."""
    _, handle = await start()
    callback = in_task_group(raising(Permanent("unknown recipient")), raising(error("no quorum")))

    with pytest.raises(error):
        await MessageCall(
            callback,
            Message(1, handle.context.hold),
            handle.context,
            Counts(),
            logging.getLogger(),
            let_through=(error,),
        ).run()


def test_bug_beside_reconnect_in_a_task_group_is_logged(caplog):
    async def scenario():
        await start(in_task_group(raising(Reconnect("expired")), raising(KeyError("price"))))
        await asyncio.sleep(1)

    run_scenario(scenario)

    assert "KeyError: 'price'" in caplog.text


class Rejected(Temporary):
    def __init__(self, password):
        super().__init__(delay=60)
        self._cause = self._origin = self._attempt = ValueError(password)

    def __str__(self):
        return f"wrong password {self._cause}"


@dataclasses.dataclass(frozen=True)
class Frozen(Temporary):
    text: str


@pytest.mark.parametrize(("error", "delay_s"), [(Rejected("hunter2"), 60), (Frozen("wrong password hunter2"), None)])
@in_virtual_time
async def test_subclass_of_a_handler_error_is_described_and_redacted(error, delay_s):
    _, handle = await start()
    handle.context.hold.secret("hunter2")

    with pytest.raises(Temporary, match=r"^wrong password \{redacted\}$") as failed:
        await run_app(handle.context, "on_released", raising(error), at_release=AtRelease.CLEANUP)

    attempt = FailedAttempt.of(failed.value)
    fault = Fault(Origin.APP, "an internal error occurred", is_delayed=bool(delay_s))
    assert (attempt.fault, attempt.delay_s) == (fault, delay_s)


@pytest.mark.parametrize("error", [Rejected("x"), Frozen("wrong password x")])
@in_virtual_time
async def test_subclass_of_a_handler_error_only_fails_its_resource(error):
    async def script(hold):
        if hold.resource.id == "bad":
            raise error
        await stay_open(hold)

    cluster, handle = await start(script)
    cluster.add("bad")
    await asyncio.sleep(3)

    assert cluster.claim("bad").condition is Condition.RETRYING
    assert handle.valid


@in_virtual_time
async def test_hook_may_name_the_third_party():
    _, handle = await start()

    with pytest.raises(Permanent) as failed:
        await run_app(
            handle.context, "hook", raising(Permanent("invalid_grant", origin="third_party", cause="revoked"))
        )

    assert FailedAttempt.of(failed.value).fault == Fault(Origin.THIRD_PARTY, "revoked")


@in_virtual_time
async def test_log_context_is_set_during_the_call_only():
    _, handle = await start()

    assert (await run_app(handle.context, "hook", log_context))["resource"] == "r"
    assert log_context() == {}


@in_virtual_time
async def test_hang_is_shown_until_the_timeout():
    cluster, handle = await start()
    call = asyncio.create_task(run_app(handle.context, "hook", forever, timeout_s=30))

    await until(lambda: cluster.claim("r").detail == "hook has been running for more than 10 s")
    with pytest.raises(AppFailed, match="hook timed out after 30 s"):
        await call
    await until(lambda: cluster.claim("r").detail == "")


@in_virtual_time
async def test_stuck_resource_names_the_hook():
    may_return = asyncio.Event()

    async def ignore_cancellation():
        while not may_return.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await may_return.wait()

    async def script(hold):
        hold.ready()
        await run_app(context_of(hold), "on_connect 'login'", ignore_cancellation)

    _, handle = await start(script)
    ending = asyncio.create_task(handle.end(1))
    await asyncio.sleep(10)
    shown = handle.condition, handle.detail
    may_return.set()
    await ending

    assert shown == (Condition.STUCK, "on_connect 'login' is still running after being cancelled")


@in_virtual_time
async def test_release_finishes_running_calls_and_starts_none():
    cluster, handle = await start()
    hold, log = handle.context.hold, []
    calls = [handle.spawn(run_app(context_of(hold), "sender", asyncio.sleep, seconds, "sent")) for seconds in (5, 15)]
    reading = handle.spawn(run_app(context_of(hold), "fetch", forever, at_release=AtRelease.CANCEL))
    cluster.remove("r")

    await until(lambda: cluster.claim("r").detail == "waiting for sender to finish")
    with pytest.raises(Releasing):
        await run_app(context_of(hold), "sender", log.append, "during")
    await until(cluster.released)
    with pytest.raises(NotCalled):
        await run_app(context_of(hold), "sender", log.append, "after")
    await run_app(context_of(hold), "close", log.append, "cleanup", at_release=AtRelease.CLEANUP)

    assert ([call.result() for call in calls], reading.cancelled(), log) == (["sent", "sent"], True, ["cleanup"])


@in_virtual_time
async def test_sender_still_gets_its_response_during_a_release():
    delivered, responded = [], asyncio.Event()

    async def callback(message):
        delivered.append(message.data)
        if message.data == 5:
            responded.set()

    async def script(hold):
        hold.ready()
        for number in range(1, 99):
            await asyncio.sleep(1)
            await MessageCall(callback, Message(number, hold), context_of(hold), Counts(), logging.getLogger()).run()

    cluster, handle = await start(script)
    await until(lambda: delivered)
    send = handle.spawn(run_app(handle.context, "sender", responded.wait))

    cluster.remove("r")

    await until(cluster.released)
    assert send.result() and delivered == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("ending", ["remove", "force"])
@in_virtual_time
async def test_handle_stays_fenced_until_its_tasks_have_ended(ending):
    cluster, handle = await start()
    fence, fenced_while_closing = handle._services.fence, []

    async def sender():
        try:
            await forever()
        finally:
            await asyncio.sleep(0.1)
            fenced_while_closing.append(handle.token in fence.tokens())

    handle.spawn(run_app(handle.context, "sender", sender))
    await asyncio.sleep(1)
    getattr(cluster, ending)("r")

    await until(lambda: handle.context is None)
    assert fenced_while_closing == [True] and handle.token not in fence.tokens()


@in_virtual_time
async def test_force_close_still_waits_for_a_sender_that_is_stopping():
    cluster, handle = await start()
    may_stop, cancellations = asyncio.Event(), []

    async def sender():
        while not may_stop.is_set():
            try:
                await may_stop.wait()
            except asyncio.CancelledError as error:
                cancellations.append(error)

    handle.spawn(sender())
    cluster.remove("r")
    await asyncio.sleep(10)
    before = (len(cancellations), handle.token in handle._services.fence.tokens(), bool(cluster.released()))
    may_stop.set()

    await until(cluster.released)
    assert before == (2, True, False)


@pytest.mark.parametrize(
    ("function", "cause", "is_bug"),
    [
        (raising(ValueError("wrong password hunter2")), "ValueError: wrong password {redacted}", True),
        (raising(OSError("wrong password hunter2")), "OSError: wrong password {redacted}", False),
        (raising(Permanent("wrong password hunter2")), "wrong password {redacted}", False),
        (stray_cancellation, "an operation awaited by the handler was cancelled", False),
    ],
)
@in_virtual_time
async def test_failure_of_a_handler_is_described_redacted_and_logged(function, cause, is_bug, caplog):
    _, handle = await start()
    handle.context.hold.secret("hunter2")

    with pytest.raises(HandlerFailed) as failed:
        await run_app(handle.context, "the handler", function, is_handler=True)

    assert (failed.value.attempt.detail, failed.value.attempt.origin) == (cause, Origin.UNKNOWN)
    assert ("the handler raised" in caplog.text) == is_bug and "hunter2" not in caplog.text


@in_virtual_time
async def test_handler_is_not_timed_like_a_hook():
    seen = []

    async def script(hold):
        await run_app(context_of(hold), "hook", int)
        seen.append((CURRENT_CALL.get(), log_context()["resource"]))
        await stay_open(hold)

    cluster, _ = await start(script)
    await asyncio.sleep(60)

    assert seen == [(None, "r")] and cluster.is_open("r") and cluster.claim("r").detail == ""


@pytest.mark.parametrize("label", ["login", "the handler"])
def test_exit_on_the_loop_ends_the_app_and_names_the_resource(label, caplog):
    async def scenario():
        exits = raising(SystemExit(3))
        await start(exits if label == "the handler" else lambda hold: run_app(context_of(hold), label, exits))
        await asyncio.sleep(1)

    with pytest.raises(SystemExit):
        run_scenario(scenario)

    assert [(one.resource, one.args[0]) for one in caplog.records if one.levelno == logging.CRITICAL] == [("r", label)]


# --- on_assigned and on_released -------------------------------------------------------------------------------------


@in_virtual_time
async def test_release_lets_on_assigned_finish_and_then_calls_on_released(caplog):
    hooks, log = HoldHooks(), []

    async def step(name):
        log.append(f"{name} begins")
        await asyncio.sleep(5 if name == "load" else 1)
        log.append(f"{name} ends")

    async def load(hold):
        await step("load")

    async def save(hold):
        await step("save")

    hooks.on_assigned(load)
    hooks.on_released(stray_cancellation)
    hooks.on_released(save)
    cluster, _ = await start(hooks=hooks)
    await until(lambda: log)

    cluster.remove("r")

    await until(cluster.released)
    assert log == ["load begins", "load ends", "save begins", "save ends"]
    assert "on_released failed" in caplog.text


@in_virtual_time
async def test_configuration_error_in_on_assigned_is_permanent():
    async def load(hold):
        raise ConfigurationError("no such plan")

    (hooks := HoldHooks()).on_assigned(load)
    cluster, _ = await start(hooks=hooks)

    await until(lambda: (cluster.condition("r"), cluster.claim("r").detail) == (Condition.FAILED, "no such plan"))


# --- reconnect -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"opens_in_s": 3},
        {"reconnector": raising(RuntimeError("already closed"))},
        {"reconnector": stray_cancellation},
        {"report": lambda hold: hold.retrying("down")},
        {"report": lambda hold: None},
    ],
    ids=["open", "opening", "reconnector raises", "async reconnector raises", "retrying", "never ready"],
)
@in_virtual_time
async def test_reconnect_restarts_the_handler_once_and_gracefully(options):
    log = []
    cluster, handle = await start(logged_runs(log, **options), give_up_after=0)
    await asyncio.sleep(1)

    handle.reconnect("new password")
    handle.reconnect("new password")

    await asyncio.sleep(3 * OPENING_S)
    assert log == ["begins", "closed", "begins"]
    assert cluster.claim("r").token == handle.token and handle.errors is None


@in_virtual_time
async def test_reconnect_while_opening_is_passed_to_the_reconnector():
    reasons = []

    async def reconnector(why):
        reasons.append(why)

    _, handle = await start(logged_runs(log := [], opens_in_s=3, reconnector=reconnector))
    await until(lambda: log)

    handle.reconnect("new password")

    await asyncio.sleep(60)
    assert (reasons, log) == (["new password"], ["begins"])


@pytest.mark.parametrize(("send_s", "has_finished"), [(8, True), (999, False)])
@in_virtual_time
async def test_reconnector_waits_for_a_sender_within_drain_timeout(send_s, has_finished):
    seen = []
    _, handle = await start(logged_runs([], reconnector=lambda why: seen.append(send.done())))
    await until(lambda: handle.works)
    send = handle.spawn(run_app(handle.context, "sender", asyncio.sleep, send_s))

    handle.reconnect()

    await asyncio.sleep(21)
    assert seen == [has_finished]


@in_virtual_time
async def test_restart_waits_for_running_calls_and_later_ones_work():
    _, handle = await start(logged_runs(log := []))
    await until(lambda: handle.works)
    send = handle.spawn(run_app(handle.context, "sender", asyncio.sleep, 8, "sent"))

    handle.reconnect()

    await until(lambda: log.count("begins") == 2 and handle.works)
    assert send.result() == await run_app(handle.context, "sender", lambda: "sent")


@in_virtual_time
async def test_restart_force_closes_a_slow_handler(caplog):
    _, handle = await start(logged_runs(log := [], closes_in_s=999))
    await until(lambda: handle.works)

    handle.reconnect()

    await until(lambda: log == ["begins", "begins"], 10)
    assert "close timed out after 2 s" in caplog.text


@in_virtual_time
async def test_release_during_a_restart_does_not_interrupt_the_close():
    cluster, handle = await start(logged_runs(log := []))
    await until(lambda: handle.works)
    handle.reconnect()
    await asyncio.sleep(0.1)

    cluster.remove("r")

    await until(cluster.released)
    assert log == ["begins", "closed"]


@in_virtual_time
async def test_release_while_a_restart_waits_for_a_sender_cancels_the_handler_once():
    """The release stops waiting first, and the sender returns while the handler is closing."""
    _, handle = await start(logged_runs(log := []))
    await until(lambda: handle.works)
    handle.spawn(run_app(handle.context, "sender", asyncio.sleep, 1.3))
    handle.reconnect()
    await asyncio.sleep(0.1)

    await handle.end(2.0, hook_timeout_s=1.0)

    assert log == ["begins", "closed"]


@pytest.mark.parametrize(("hook_s", "runs"), [(999, 2), (1, 1)])
@in_virtual_time
async def test_reconnect_restarts_a_handler_that_is_opening_only_if_its_hook_hangs(hook_s, runs):
    begun = []

    async def script(hold):
        begun.append(hold.token)
        await run_app(context_of(hold), "on_connect", asyncio.sleep, hook_s if len(begun) == 1 else 0, is_hook=True)
        await forever()

    _, handle = await start(script)
    await until(lambda: begun)

    handle.reconnect()

    await asyncio.sleep(OPENING_S - 1)
    assert len(begun) == runs


async def restart_with(error, *, while_draining):
    """Reconnect a handler that then raises *error*. Return the handle and the tokens of the runs."""
    runs = []

    async def script(hold):
        runs.append(hold.token)
        if len(runs) > 1:
            await stay_open(hold)
        hold.ready()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(2)
        raise error

    _, handle = await start(script)
    await until(lambda: handle.works)
    if while_draining:
        handle.spawn(run_app(handle.context, "sender", asyncio.sleep, 8))
    handle.reconnect()
    await asyncio.sleep(30)
    return handle, runs


@pytest.mark.parametrize("while_draining", [True, False])
@in_virtual_time
async def test_delay_requested_during_a_restart_holds(while_draining):
    handle, runs = await restart_with(Temporary("429", delay=60), while_draining=while_draining)

    assert (len(runs), handle.condition, handle.detail) == (1, Condition.RETRYING, "429")
    await until(lambda: len(runs) == 2 and handle.works)


@pytest.mark.parametrize(
    ("error", "while_draining"),
    [(Temporary, True), (Permanent, True), (Temporary, False), (Permanent, False), (Elsewhere, False)],
)
@in_virtual_time
async def test_other_errors_during_a_restart_do_not_prevent_it(error, while_draining):
    handle, runs = await restart_with(error("closed"), while_draining=while_draining)

    assert runs == [handle.token] * 2 and handle.works and handle.errors is None


@in_virtual_time
async def test_elsewhere_before_a_restart_cancels_the_handler_gives_the_resource_up(monkeypatch):
    given_up = []
    monkeypatch.setattr(Handle, "give_up", lambda handle: given_up.append(handle.token))

    handle, runs = await restart_with(Elsewhere("no route"), while_draining=True)

    assert given_up == [handle.token] and len(runs) == 2


@in_virtual_time
async def test_release_during_a_restart_does_not_wait_for_a_delay(caplog):
    async def script(hold):
        with contextlib.suppress(asyncio.CancelledError):
            await stay_open(hold)
        await asyncio.sleep(0.5)
        raise Temporary("429", delay=60)

    cluster, handle = await start(script)
    await until(lambda: handle.works)
    handle.reconnect()
    await asyncio.sleep(0.1)

    cluster.remove("r")

    await until(cluster.released)
    assert "close timed out" not in caplog.text


def after_handwritten_timeout(tasks, *, ends_run):
    async def script(hold):
        tasks.append(asyncio.current_task())
        if len(tasks) == 1:
            with contextlib.suppress(*([] if ends_run else [TimeoutError])):
                await time_out_by_hand()
        await stay_open(hold)

    return script


@pytest.mark.parametrize("ends_run", [True, False])
@in_virtual_time
async def test_restart_after_a_handwritten_timeout_keeps_the_hold(ends_run):
    _, handle = await start(after_handwritten_timeout(tasks := [], ends_run=ends_run))
    await until(lambda: handle.works)

    handle.reconnect()

    await asyncio.sleep(60)
    assert tasks == [tasks[0]] * (2 + ends_run) and handle.works


@pytest.mark.parametrize("is_forced", [True, False])
@in_virtual_time
async def test_restart_does_not_swallow_another_cancellation(is_forced):
    tasks = []

    async def script(hold):
        tasks.append(asyncio.current_task())
        with contextlib.suppress(TimeoutError):
            await time_out_by_hand()
        try:
            await stay_open(hold)
        finally:
            if len(tasks) == 1:
                handle.force_close() if is_forced else tasks[0].cancel()
                await forever()

    _, handle = await start(script)
    await until(lambda: handle.works)

    handle.reconnect()

    await until(tasks[0].cancelled)


@pytest.mark.parametrize("is_forced", [True, False])
@in_virtual_time
async def test_cancellation_stays_pending_after_a_hook_that_it_has_interrupted(is_forced):
    """The count tells a release from a cancelled operation, which is only a failure and is retried."""
    pending = []

    async def hook():
        try:
            await forever()
        except asyncio.CancelledError:
            if is_forced:
                raise

    async def script(hold):
        try:
            await run_app(context_of(hold), "hook", hook, at_release=AtRelease.CANCEL)
        finally:
            pending.append(asyncio.current_task().cancelling())

    cluster, handle = await start(script)
    await asyncio.sleep(1)

    handle.force_close() if is_forced else cluster.remove("r")

    await until(lambda: pending)
    assert pending == [1]


@in_virtual_time
async def test_retry_leaves_an_open_handler_alone():
    _, handle = await start(logged_runs(log := []))
    await until(lambda: handle.works)

    handle.reconnect(replaces=False)

    await asyncio.sleep(60)
    assert log == ["begins"]


# --- the status ------------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_handler_that_never_calls_ready_says_so():
    cluster, _ = await start(forever)

    await until(lambda: cluster.claim("r").detail == "not open after 35 s: the handler has not called ready")


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    ("error", "has_messages", "is_failing"),
    [
        (TimeoutError, False, True),
        (Temporary, False, True),
        (TimeoutError, True, False),
        (ConnectionResetError, False, False),
        (Reconnect, False, False),
    ],
)
@in_virtual_time
async def test_handler_that_keeps_raising_soon_after_ready(error, has_messages, is_failing):
    """It is shown as retrying unless it makes progress or only loses its connection. It is never slowed down."""
    runs, conditions = [], set()

    async def script(hold):
        runs.append(hold)
        hold.ready()
        if len(runs) > 10:
            await forever()
        if has_messages:
            hold.note_message()
        await asyncio.sleep(6)
        raise error

    cluster, _ = await start(script)
    await asyncio.sleep(15)
    for _ in range(6):
        conditions.add(cluster.condition("r"))
        await asyncio.sleep(6)

    assert conditions == {Condition.RETRYING if is_failing else Condition.OPEN}
    await until(lambda: len(runs) == 11, 11)
    await until(lambda: cluster.is_open("r"), SHORT_SESSION_S + 2)


@pytest.mark.parametrize("error", [Temporary, Permanent, Reconnect, ValueError, OSError])
@in_virtual_time
async def test_registered_secret_reaches_neither_the_cluster_nor_the_log(error, caplog):
    caplog.set_level(logging.DEBUG, logger="pydrm")
    password = "hunter" + "2"

    async def script(hold):
        url = hold.secret(f"postgres://ann:{password}@db/orders")
        for report in (hold.ready, hold.retrying):
            report(f"using {url}")
            await asyncio.sleep(1)
        raise error(f"wrong password {password}")

    cluster, _ = await start(script)
    await asyncio.sleep(10)

    assert "wrong password {redacted}" in repr(cluster.reports())
    assert password not in repr(cluster.reports()) + caplog.text
