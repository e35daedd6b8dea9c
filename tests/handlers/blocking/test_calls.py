"""Plain functions in the shared pool: their timeouts, their context variables, and their share of the threads."""

import asyncio
import contextlib
import logging
import threading
from contextvars import ContextVar
from functools import partial, wraps

import pytest

from pydrm import Message, Resource, Temporary
from pydrm.agent.handles.app_code.run import AppFailed, run_app
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.work.closing import Releasing
from pydrm.handlers.blocking import functions
from pydrm.handlers.blocking.functions import CallbackThreads
from pydrm.handlers.delivery.calling import CallbackFailed, MessageCall
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.http.connect_hook import Connect, ConnectHooks
from pydrm.system.threads import Pool
from pydrm.testing.recorded import RecordedHold
from tests.support.waiting import until


class WatchedHold(RecordedHold):
    def __init__(self, id, **fields):
        super().__init__(Resource(id, kind="feed", **fields))
        self.shown = ""
        context_of(self).owner.waiting = self._waiting

    def _waiting(self, key, text):
        if isinstance(key, CallbackThreads):
            self.shown = text


@pytest.fixture
def unlocked(monkeypatch):
    monkeypatch.setattr(functions, "FULL_S", 0.01)
    event = threading.Event()
    yield event
    event.set()


def run(threads, function, hold, **options):
    return asyncio.create_task(
        run_app(context_of(hold), "hook", threads.as_async(function, "on_assigned"), hold, **options)
    )


def test_timeout_starts_when_the_hook_gets_its_thread(unlocked):
    async def scenario():
        loop, threads, waiting = asyncio.get_running_loop(), CallbackThreads(1), WatchedHold("b")
        first = run(threads, lambda hold: unlocked.wait(), WatchedHold("a"))
        second = run(threads, lambda hold: "called", waiting, timeout_s=600)
        await until(lambda: waiting.shown == "waiting for a thread: all 1 callback_threads are busy")

        time = loop.time
        loop.time = lambda: time() + 3600
        await asyncio.sleep(0.01)
        unlocked.set()

        assert await asyncio.gather(first, second) == [True, "called"]
        await until(lambda: not waiting.shown)

    asyncio.run(scenario())


def test_hook_that_outlives_its_timeout_is_shown_and_waited_for(unlocked, caplog):
    async def scenario():
        hold = WatchedHold("a")
        hook = run(CallbackThreads(1), lambda hold: unlocked.wait(), hold, timeout_s=0.01)

        await until(lambda: hold.states == [("retrying", "hook timed out; waiting for its thread to return")])
        logged = caplog.text
        assert not hook.done()
        unlocked.set()
        assert "retrying: hook timed out; waiting for its thread to return resource=a" in logged
        with pytest.raises(AppFailed, match="timed out after"):
            await hook

    asyncio.run(scenario())


def test_release_withdraws_a_hook_that_waits_for_a_thread(unlocked):
    async def scenario():
        threads, hold, called = CallbackThreads(1), WatchedHold("b"), []
        first = run(threads, lambda hold: unlocked.wait(), WatchedHold("a"))
        second = run(threads, called.append, hold)
        await until(lambda: hold.shown)

        context_of(hold).closing.begin()

        with pytest.raises(Releasing):
            await second
        unlocked.set()
        assert (await first, called) == (True, [])

    asyncio.run(scenario())


def test_calls_of_one_resource_share_their_context():
    client, span = ContextVar("client"), ContextVar("span")

    def use(hold):
        client.set(client.get(None) or [])
        client.get().append(hold.resource.id)
        return [*client.get()], span.get(None)

    async def scenario():
        threads, a, b = CallbackThreads(1), WatchedHold("a"), WatchedHold("b")
        assert await run(threads, use, a) == (["a"], None)
        token = span.set("trace")
        assert await run(threads, use, b) == (["b"], "trace")
        assert await run(threads, use, a) == (["a", "a"], "trace")
        span.reset(token)
        assert await run(threads, use, a) == (["a", "a", "a"], None)
        assert client.get(None) is None

    asyncio.run(scenario())


def test_group_that_blocks_all_threads_does_not_stop_the_others(unlocked):
    async def scenario():
        threads, started = CallbackThreads(4), []
        blocked = [
            run(threads, lambda hold: (started.append(hold), unlocked.wait()), WatchedHold(f"r{n}", budget="acme"))
            for n in range(8)
        ]
        await until(lambda: len(started) == 4)

        for _ in range(3):
            assert await run(threads, lambda hold: "called", WatchedHold("healthy")) == "called"

        assert len(started) == 4
        unlocked.set()
        await asyncio.gather(*blocked)

    asyncio.run(scenario())


def test_retries_that_block_all_threads_do_not_stop_a_healthy_feed(unlocked):
    async def scenario():
        threads, failing, healthy = CallbackThreads(4), [WatchedHold(f"f{n}") for n in range(8)], WatchedHold("ok")
        hang, work = (
            threads.as_async(lambda _: unlocked.wait(), "on_message"),
            threads.as_async(lambda _: True, "on_message"),
        )
        counts, logger = Counts(), logging.getLogger()
        retries = [
            MessageCall(hang, Message("", hold), context_of(hold), counts, logger, repeat_key=0.5) for hold in failing
        ]
        retrying = asyncio.gather(*(one.run() for one in retries))
        await until(lambda: threads._pool.waiting())

        assert await asyncio.wait_for(
            MessageCall(work, Message("", healthy), context_of(healthy), counts, logger).run(), 30
        )

        unlocked.set()
        await retrying

    asyncio.run(scenario())


def test_group_with_its_share_of_the_threads_lets_the_others_go_first():
    pool, gates, order = Pool(4, "test"), [threading.Event() for _ in range(4)], []
    running = threading.Barrier(5)
    for number, gate in enumerate(gates):
        pool.submit_for(number, lambda gate=gate: (running.wait(), gate.wait()), "acme")
    running.wait()
    jobs = [pool.submit_for(name, partial(order.append, name), name[:-1]) for name in ("acme1", "other1", "other2")]

    gates[0].set()
    for job in jobs:
        job.result(60)
    for gate in gates:
        gate.set()

    assert order == ["other1", "other2", "acme1"]


def test_handler_that_returns_waits_for_its_sender(unlocked):
    sending = threading.Event()

    def handler(hold):
        hold.on_send(lambda data: (sending.set(), unlocked.wait()))
        sending.wait()

    async def scenario():
        hold = WatchedHold("a")
        hold.on_send(None)
        running = asyncio.create_task(functions.run_handler(handler, hold))
        await until(lambda: hold.sends)
        send = asyncio.create_task(hold.send("hello"))

        await until(lambda: hold.states or running.done())
        assert not running.done()
        assert hold.states[0][0] == "retrying" and "on_send" in hold.states[0][1]
        unlocked.set()
        await asyncio.gather(running, send)

    asyncio.run(scenario())


def test_stray_cancellation_in_a_callback_only_drops_its_message(caplog):
    async def callback(message):
        raise asyncio.CancelledError

    async def scenario():
        hold = WatchedHold("a")
        with pytest.raises(CallbackFailed):
            await MessageCall(callback, Message("", hold), context_of(hold), Counts(), logging.getLogger()).run()

    asyncio.run(scenario())
    assert "a callback failed" in caplog.text


async def log_in(connect, key="k"):
    connect.headers["key"] = key
    yield
    connect.headers["key"] = "logged out"


def with_key(hook):
    return wraps(hook)(lambda connect: hook(connect, "decorated"))


@pytest.mark.parametrize("hook", [log_in, contextlib.asynccontextmanager(log_in)])
@pytest.mark.parametrize(
    ("wrap", "key"),
    [
        (lambda hook: partial(hook, key="bound"), "bound"),
        (lambda hook: lambda connect: hook(connect), "k"),
        (with_key, "decorated"),
    ],
)
def test_wrapped_hook_encloses_the_connection(hook, wrap, key):
    async def scenario():
        hooks, hold = ConnectHooks(), WatchedHold("a")
        hooks.register("login", CallbackThreads(1).as_async(wrap(hook), "on_connect"))
        connect, one = Connect("", {}, [], hold), hooks.enclosing(context_of(hold), "login")

        await one.enter(connect, 60)
        assert connect.headers == {"key": key}
        await one.leave(60)
        assert connect.headers == {"key": "logged out"}

    asyncio.run(scenario())


class Client:
    is_entered = False

    async def __aenter__(self):
        self.is_entered = True

    async def __aexit__(self, *_):
        pass


async def returning(value):
    return value


@pytest.mark.parametrize(
    ("make_hook", "is_entered"),
    [(lambda client: lambda connect: client, True), (lambda client: lambda connect: returning(client), False)],
)
def test_context_manager_is_not_entered_if_async_code_returns_it(make_hook, is_entered):
    async def scenario():
        hooks, hold = ConnectHooks(), WatchedHold("a")
        hooks.register("login", CallbackThreads(1).as_async(make_hook(client), "on_connect"))
        await (hook := hooks.enclosing(context_of(hold), "login")).enter(Connect("", {}, [], hold), 60)
        await hook.leave(60)

    client = Client()
    asyncio.run(scenario())
    assert client.is_entered == is_entered


def test_generator_hook_is_cancelled_at_its_timeout():
    async def hangs(connect):
        await asyncio.Event().wait()
        yield

    async def scenario():
        hooks, hold = ConnectHooks(), WatchedHold("a")
        hooks.register("login", hangs)
        with pytest.raises(AppFailed, match="timed out"):
            await (hook := hooks.enclosing(context_of(hold), "login")).enter(Connect("", {}, [], hold), 0.01)
        await asyncio.wait_for(hook.leave(3600), 30)

    asyncio.run(scenario())


def test_hook_behind_a_thread_of_an_earlier_hold_times_out(unlocked):
    async def scenario():
        threads, started = CallbackThreads(4), threading.Event()
        earlier = run(threads, lambda hold: (started.set(), unlocked.wait()), WatchedHold("a"))
        await until(started.is_set)

        with pytest.raises(AppFailed, match="timed out"):
            await run(threads, lambda hold: None, WatchedHold("a"), timeout_s=0.01)
        unlocked.set()
        await earlier

    asyncio.run(scenario())


@pytest.mark.plants_bug
def test_wrapped_generator_that_cannot_run_is_a_failure():
    @contextlib.contextmanager
    def load(hold):
        yield

    async def scenario():
        with pytest.raises(Temporary, match="on_assigned must not yield"):
            await run(CallbackThreads(1), partial(load), WatchedHold("a"))

    asyncio.run(scenario())


def test_callbacks_that_finish_together_wake_the_loop_once(unlocked):
    async def scenario():
        loop, threads, posted = asyncio.get_running_loop(), CallbackThreads(1), []
        post = loop.call_soon_threadsafe
        loop.call_soon_threadsafe = lambda *arguments: (posted.append(arguments), post(*arguments))
        callback = threads.as_async(lambda message: unlocked.wait() and message.data, "on_message")
        calls = [asyncio.create_task(callback(Message(n, WatchedHold(f"r{n}")))) for n in range(20)]
        await asyncio.sleep(0)

        unlocked.set()
        threads._pool.submit(int).result(60)  # blocks the loop until all have finished

        assert await asyncio.gather(*calls) == list(range(20))
        assert len(posted) == 1

    asyncio.run(scenario())


@pytest.mark.costly
def test_no_wakeup_is_lost_on_successive_loops():
    callback = CallbackThreads(8).as_async(lambda message: message.data, "on_message")

    async def receive(hold):
        return [await callback(Message(n, hold)) for n in range(100)]

    async def scenario():
        async with asyncio.timeout(60):
            return await asyncio.gather(*(receive(WatchedHold(f"r{n}")) for n in range(10)))

    for _ in range(2):
        assert asyncio.run(scenario()) == [list(range(100))] * 10


@pytest.mark.parametrize(("field", "is_logged"), [("on_connect", False), ("on_request", False), ("on_assigned", True)])
def test_error_of_a_stopping_hook_is_not_quoted_if_it_reads_credentials(field, is_logged, caplog):
    started = threading.Event()

    def hook(argument):
        started.set()
        getattr(argument, "hold", argument).wait()
        raise ValueError("hunter2")

    async def scenario():
        hold = WatchedHold("a")
        argument = hold if field == "on_assigned" else Connect("", {}, None, hold)
        task = asyncio.create_task(
            run_app(context_of(hold), "any label", CallbackThreads(1).as_async(hook, field), argument)
        )
        await until(started.is_set)
        task.cancel()
        await asyncio.wait({task})

    asyncio.run(scenario())

    assert "any label raised ValueError while stopping" in caplog.text
    assert ("hunter2" in caplog.text) == is_logged


def log_in(threads, hook, id, **fields):
    connect = Connect("", {}, None, WatchedHold(id, **fields))
    return asyncio.create_task(run_app(context_of(connect.hold), "hook", threads.as_async(hook, "on_connect"), connect))


@pytest.mark.parametrize("field", ["budget", "url", "note"])
def test_hanging_logins_leave_threads_for_callbacks(field, unlocked):
    """Also if each customer has its own budget or its own host."""

    async def scenario():
        threads, started = CallbackThreads(4), []

        def hang(connect):
            started.append(connect)
            unlocked.wait()

        logins = [log_in(threads, hang, f"r{n}", **{field: f"ws://customer{n}.example"}) for n in range(8)]
        await until(lambda: len(started) == 4)

        for _ in range(3):
            assert await run(threads, lambda hold: "called", WatchedHold("healthy")) == "called"

        assert len(started) == 4
        unlocked.set()
        await asyncio.gather(*logins)

    asyncio.run(scenario())


def test_logins_at_different_hosts_take_turns(unlocked):
    async def scenario():
        threads, order = CallbackThreads(1), []

        def hook(connect):
            order.append(connect.resource.id)
            unlocked.wait()

        logins = [log_in(threads, hook, "a0", url="ws://a.example")]
        await until(lambda: order)
        logins += [log_in(threads, hook, id, url=f"ws://{id[0]}.example") for id in ("a1", "a2", "a3", "b1")]
        await asyncio.sleep(0)
        unlocked.set()
        await asyncio.gather(*logins)
        return order

    assert asyncio.run(scenario()) == ["a0", "a1", "b1", "a2", "a3"]
