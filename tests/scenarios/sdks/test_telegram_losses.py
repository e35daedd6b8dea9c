"""Telegram bots whose listeners don't finish. An update waits at Telegram, or its loss is reported."""

import asyncio
import time
from contextlib import nullcontext, suppress
from functools import partial

import pytest

from pydrm import Reconnect
from tests.scenarios.sdks.bots import move, run, start, until_open
from tests.scenarios.sdks.endings import lost_lease
from tests.scenarios.sdks.host_apps import survive_own_cancellation, tasks_from_a_factory, tasks_wrapped_by_sentry
from tests.scenarios.sdks.telegram_bots import both_telegrams, telegram_bot

each_bot = pytest.mark.parametrize(
    ("client", "options"),
    [("aiogram", {}), ("telegram", {}), ("telegram", {"block": False, "concurrently": False})],
    ids=["aiogram", "telegram", "non_blocking"],
)


async def start_hanging(bots, hangs, count, **options):
    """Send *count* updates, 10 a second. On node a, the listeners for which *hangs* is true wait for `bots.healed`."""

    async def listener(node, text):
        if node == "a" and hangs(int(text.split()[1])):
            await bots.healed.wait()
        await bots._store(text)

    bots.healed = asyncio.Event()
    nodes = await start(bots, lambda node: telegram_bot(bots, partial(listener, node), [], node, **options))
    for _ in range(count):
        await bots.vendor.send(bots.ann)
        await asyncio.sleep(0.1)
    await asyncio.sleep(12)
    return nodes


def losses(nodes):
    return sum(drm.status()["messages"]["discarded_messages"] for drm in nodes.values())


@each_bot
@pytest.mark.parametrize("every", [1, 8], ids=["outage", "partial_outage"])
def test_updates_wait_at_telegram_through_an_outage_and_a_move(client, options, every):
    async def scenario(bots):
        nodes = await start_hanging(bots, lambda number: number % every == 0, 130, **options)
        assert (bots.row()["holder"], bots.row()["state"]) == ("a", "open")
        assert "new updates wait at Telegram" in bots.row()["detail"]
        assert len(bots.cluster.logged("telegram.blocked")) == 1

        await move(bots, "b")

        await bots.verify()
        assert (len(bots.stored), losses(nodes)) == (131, 0)
        assert len(bots.cluster.logged("telegram.unblocked")) == 1

    run(scenario, client)


@both_telegrams
def test_blocked_bot_polls_rarely_and_continues_when_its_listeners_finish(client):
    async def scenario(bots):
        await start_hanging(bots, lambda number: True, 110)
        bots.vendor.requests.clear()
        await asyncio.sleep(60)
        assert len(bots.vendor.requests) in (5, 6)

        bots.healed.set()

        await bots.verify()
        assert len(bots.stored) == 111
        assert not bots.row()["detail"]
        assert len(bots.cluster.logged("telegram.unblocked")) == 1

    run(scenario, client)


@each_bot
@pytest.mark.parametrize("finishes", [True, False], ids=["finishes", "is_cancelled"])
def test_hung_listener_does_not_stop_the_bot_and_its_loss_is_reported_once(client, options, finishes):
    async def scenario(bots):
        nodes = await start_hanging(bots, lambda number: number == 2, 120, **options)
        assert (len(bots.stored), bots.ann.unacknowledged()) == (119, [])
        assert bots.vendor.faults.pop() == "ann: [2] acknowledged but not stored"
        if finishes:
            bots.healed.set()

        await move(bots, "b")
        await move(bots, "a")

        logged = bots.cluster.logged("message.lost")
        assert (len(bots.stored), losses(nodes), len(logged)) == ((120, 0, 0) if finishes else (119, 1, 1))
        assert all("(update_id 2)" in message for message in logged)

    run(scenario, client)


@both_telegrams
def test_listener_that_fails_when_it_is_cancelled_is_repeated(client):
    async def scenario(bots):
        async def listener(text):
            if bots.row()["holder"] == "a":
                try:
                    await asyncio.Future()
                finally:
                    raise ConnectionError("the rollback failed")
            await bots._store(text)

        await start(bots, partial(telegram_bot, bots, listener, []))
        await bots.vendor.send(bots.ann)
        await asyncio.sleep(1)

        await move(bots, "b")

        await bots.verify()
        assert bots.stored == ["ann 1", "ann 2"]

    run(scenario, client)


def test_listeners_that_a_deliverer_cancels_during_a_poll_are_repeated():
    """They end sooner than the cancelled request does."""

    async def scenario(bots):
        async def store(text):
            bots.stored.append(text)
            if len(bots.stored) == 1:
                await asyncio.sleep(1.5)  # in the middle of a poll
                raise Reconnect("the settings have changed")

        bots._store, bots.vendor.latency_s = store, 2
        bots.edit = lambda source, names: source.replace("TEXT, on_message)", "TEXT, on_message, block=False)")
        for _ in range(3):
            await bots.vendor.send(bots.ann)

        await bots.start()

        await bots.until(lambda: bots.ann.acknowledged == {1, 2, 3})
        assert bots.ann.stored() == {1, 2, 3}

    run(scenario, "telegram")


@both_telegrams
@pytest.mark.parametrize("task_groups", [0, 1, 3])
@pytest.mark.parametrize("swallows", [False, True])
@pytest.mark.parametrize("around", [nullcontext, tasks_from_a_factory])
def test_listeners_that_a_deliverer_cancels_before_the_handler_wakes_are_repeated(
    client, task_groups, swallows, around
):
    """The first listener ends just before the second one's callback fails, so the poller is about to look at them."""

    async def scenario(bots):
        bots.cleanups.enter_context(around())

        async def save(message):
            if message.data == "ann 1":
                await asyncio.sleep(0.2)  # the others wait behind it
            elif failures:
                raise failures.pop()
            await bots._store(message.data)

        async def listener(text):
            with suppress(asyncio.CancelledError) if swallows else nullcontext():
                await deliverers[-1](text)

        async def run_nested(hold, depth):
            if depth:
                async with asyncio.TaskGroup() as group:
                    group.create_task(run_nested(hold, depth - 1))
            else:
                await run_bot(hold)

        async def handler(hold):
            deliverers.append(hold.deliverer("save", redelivered=True))
            await run_nested(hold, task_groups)

        def set_up(drm):
            drm.on_message("save")(save)
            drm.handler(client, handler)

        deliverers, failures = [], [Reconnect("the settings have changed")]
        run_bot = telegram_bot(bots, listener, [], "a")
        bots.edit = lambda source, names: names.update(set_up=set_up) or ""
        for _ in range(5):
            await bots.vendor.send(bots.ann)

        await bots.start()

        await bots.until(lambda: not bots.ann.unacknowledged())
        assert (bots.ann.stored(), losses({"a": bots.drm})) == ({1, 2, 3, 4, 5}, 0)

    run(scenario, client)


@both_telegrams
@pytest.mark.parametrize("concurrently", [True, False])
@pytest.mark.parametrize("ending", ["reconnect", "move"])
def test_update_whose_callback_returns_just_before_the_cancellation_is_not_repeated(client, concurrently, ending):
    """The handler is cancelled as soon as that callback returns. One that reconnects would do so forever."""

    async def scenario(bots):
        async def save(message):
            await asyncio.sleep(2.5)  # longer than a move waits for the listener
            await bots._store(message.data)
            if ending == "reconnect":
                message.reconnect("the settings have changed")

        async def handler(run_bot, hold):
            deliverers.append(hold.deliverer("save", redelivered=True))
            await run_bot(hold)

        def set_up(drm):
            run_bot = telegram_bot(bots, lambda text: deliverers[-1](text), [], drm.status()["node"], **options)
            drm.on_message("save")(save)
            drm.handler(client, partial(handler, run_bot))

        deliverers, options = [], {"concurrently": concurrently}
        bots.edit = lambda source, names: names.update(set_up=set_up) or ""
        await bots.start(on_two_nodes=True)
        await until_open(bots, "a")
        await bots.drm.uncordon("b")
        await bots.vendor.send(bots.ann)
        await asyncio.sleep(0.2)

        if ending == "move":
            await move(bots, "b")

        await bots.until(lambda: len(deliverers) > 1 and not bots.ann.unacknowledged())
        assert bots.stored == ["ann 1"]

    run(scenario, client)


@both_telegrams
@pytest.mark.parametrize(
    ("around", "before"),
    [(tasks_from_a_factory, None), (tasks_wrapped_by_sentry, None), (nullcontext, survive_own_cancellation)],
)
def test_callback_that_reconnects_gets_its_update_once_in_any_application(client, around, before):
    async def scenario(bots):
        async def save(message):
            await bots._store(message.data)
            message.reconnect("the settings have changed")

        async def handler(hold):
            deliverers.append(hold.deliverer("save", redelivered=True))
            if before:
                await before()
            await run_bot(hold)

        def set_up(drm):
            drm.on_message("save")(save)
            drm.handler(client, handler)

        deliverers = []
        run_bot = telegram_bot(bots, lambda text: deliverers[-1](text), [], "a")
        bots.edit = lambda source, names: names.update(set_up=set_up) or ""
        bots.cleanups.enter_context(around())
        await bots.vendor.send(bots.ann)

        await bots.start()

        await bots.until(lambda: len(deliverers) > 1 and not bots.ann.unacknowledged())
        assert bots.stored == ["ann 1"]

    run(scenario, client)


def test_slow_persistence_is_flushed_although_post_init_has_cancelled_its_own_task():
    from telegram.ext import Application, DictPersistence

    from pydrm.integrations.telegram import run as run_application

    async def scenario(bots):
        class Slow(DictPersistence):
            async def flush(self):
                await asyncio.sleep(3)
                steps.append("flushed")

        def build(node):
            builder = Application.builder().token(f"1:ann-{node}").base_url(f"{bots.vendor.url}/bot")
            return builder.persistence(Slow()).post_init(lambda app: survive_own_cancellation()).build()

        steps = []
        await start(bots, lambda node: partial(run_application, build=partial(build, node)), close_timeout=10)

        await move(bots, "b")

        assert steps == ["flushed"]

    run(scenario, "telegram")


needs_boot_clock = pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="only Linux has this clock")


@pytest.mark.parametrize(
    "fault", ["freeze", pytest.param("suspend", marks=needs_boot_clock), "short freeze", "lost quorum"]
)
def test_persistence_is_saved_unless_a_freeze_has_outlasted_the_lease(fault, monkeypatch):
    """After such a freeze, the next holder may have saved newer state. A periodic save is due in it, too."""
    from telegram.ext import Application, DictPersistence

    from pydrm.integrations.telegram import run as run_application

    async def scenario(bots):
        class Recorded(DictPersistence):
            async def update_bot_data(self, data):
                saved.append(data.get("state"))

        def build(node):
            builder = Application.builder().token(f"1:ann-{node}").base_url(f"{bots.vendor.url}/bot")
            apps.append(builder.persistence(Recorded(update_interval=40)).build())
            return apps[-1]

        apps, saved = [], []
        nodes = await start(bots, lambda node: partial(run_application, build=partial(build, node)))
        apps[0].bot_data["state"] = "old"

        if fault == "lost quorum":
            await lost_lease(bots, nodes)
        elif fault == "suspend":  # the event loop's clock misses it
            read = time.clock_gettime
            monkeypatch.setattr(time, "clock_gettime", lambda id: read(id) + (0 if id == time.CLOCK_MONOTONIC else 60))
            bots.cluster.clock.now = lambda: bots.cluster.clock._now + 60
            await asyncio.sleep(45)
        else:
            bots.cluster.clock._now += 60 if fault == "freeze" else 5
            await asyncio.sleep(45)

        assert ("old" in saved) == (fault not in ("freeze", "suspend"))

    run(scenario, "telegram")


@pytest.mark.parametrize("fault", ["fails", "hangs", "hangs_already", "hangs_beside_a_task"])
def test_broken_persistence_neither_prevents_a_move_nor_skips_the_hooks(fault):
    """The hooks stop the application's schedulers, which would otherwise run on both nodes."""
    from telegram.ext import Application, DictPersistence

    from pydrm.integrations.telegram import run as run_application

    async def scenario(bots):
        class Broken(DictPersistence):
            async def update_bot_data(self, data):
                if fault != "fails":
                    await healed.wait()

            async def flush(self):
                if not healed.is_set():
                    raise ConnectionError("the database is down")

        async def note(name, app):
            hooks.append(name)

        def build(node):
            builder = Application.builder().token(f"1:ann-{node}").base_url(f"{bots.vendor.url}/bot")
            if node == "a":
                builder.persistence(Broken(update_interval=3600 if fault == "hangs" else 5))
            apps.append(builder.post_stop(partial(note, "stop")).post_shutdown(partial(note, "shutdown")).build())
            return apps[-1]

        apps, hooks, healed = [], [], asyncio.Event()
        await start(bots, lambda node: partial(run_application, build=partial(build, node)))
        bots.cleanups.callback(healed.set)
        if fault == "hangs_beside_a_task":
            apps[0].create_task(asyncio.sleep(3600))
        await asyncio.sleep(10)

        await move(bots, "b")

        assert hooks == ["stop", "shutdown"]

    run(scenario, "telegram")


def test_cancelled_jobs_and_tasks_are_counted_and_scheduled_jobs_are_logged():
    from pydrm.integrations.telegram import run as run_application

    async def scenario(bots):
        async def hang(context=None):
            await asyncio.Future()

        def build(node):
            apps.append(app := telegram_bot(bots, bots._store, [], node).keywords["build"]())
            app.job_queue.run_once(hang, 3600)  # the next holder schedules this one again
            return app

        apps = []
        nodes = await start(bots, lambda node: partial(run_application, build=partial(build, node)))
        apps[0].create_task(hang())
        apps[0].job_queue.run_once(hang, 0, job_kwargs={"misfire_grace_time": None})
        apps[0].job_queue.run_once(hang, 3600)
        await asyncio.sleep(1)

        await move(bots, "b")

        assert losses(nodes) == 2
        [message] = bots.cluster.logged("telegram.jobs_dropped")
        assert "while the bot ran: 1 " in message

    run(scenario, "telegram")


def aiogram_handler(bots, node, dispatcher):
    from aiogram import Bot
    from aiogram.client.session.aiohttp import AiohttpSession
    from aiogram.client.telegram import TelegramAPIServer

    from pydrm.integrations.aiogram import run as run_dispatcher

    @dispatcher.message()
    async def on_message(message):
        await bots._store(message.text)

    bot = Bot(f"1:ann-{node}", AiohttpSession(api=TelegramAPIServer.from_base(bots.vendor.url)))
    return lambda hold: run_dispatcher(hold, dispatcher, bot)


def test_aiogram_storage_that_never_responds_is_reported_and_tried_again():
    from aiogram import Dispatcher
    from aiogram.fsm.storage.memory import MemoryStorage

    class Storage(MemoryStorage):
        is_silent = False

        async def set_state(self, key, state=None):
            if Storage.is_silent:
                await asyncio.Future()

    async def scenario(bots):
        await start(bots, lambda node: aiogram_handler(bots, node, Dispatcher(storage=Storage())))
        Storage.is_silent = True
        await bots.vendor.send(bots.ann)
        await bots.until(lambda: "the dialog storage failed: timed out" in bots.row()["detail"], 60)

        Storage.is_silent = False

        await bots.verify()
        assert bots.stored == ["ann 1", "ann 2"]

    run(scenario, "aiogram")


@pytest.mark.parametrize("shutdown_fails", [False, True])
def test_aiogram_shutdown_hooks_undo_a_failed_startup(shutdown_fails):
    """The process doesn't exit as it does without pydrm, so a scheduler would otherwise run twice."""
    from aiogram import Dispatcher

    async def scenario(bots):
        def create_handler(node):
            dispatcher = Dispatcher()

            @dispatcher.startup()
            async def start_scheduler():
                schedulers.append(node)
                if failures:
                    raise failures.pop()

            @dispatcher.shutdown()
            async def stop_scheduler():
                schedulers.remove(node)
                if shutdown_fails and not bots.stored:
                    raise AttributeError("there is no pool to close")

            return aiogram_handler(bots, node, dispatcher)

        schedulers, failures = [], [ConnectionError("the database is down")]
        await start(bots, create_handler)
        await bots.verify()

        await move(bots, "b")

        assert schedulers == ["b"]

    run(scenario, "aiogram")


@pytest.mark.parametrize("added", ["router", "middleware", "nothing"])
def test_aiogram_startup_hook_that_cannot_run_twice_is_reported_at_the_first_start(added):
    from aiogram import BaseMiddleware, Dispatcher, Router

    class Middleware(BaseMiddleware):
        async def __call__(self, handler, event, data):
            return await handler(event, data)

    async def scenario(bots):
        def create_handler(node):
            dispatcher, router = Dispatcher(), Router()
            dispatcher.include_router(Router())

            @dispatcher.startup()
            async def set_up():
                if added == "router":
                    dispatcher.include_router(router)
                elif added == "middleware":
                    dispatcher.update.outer_middleware(Middleware())

            return aiogram_handler(bots, node, dispatcher)

        await start(bots, create_handler)

        await bots.verify()
        warnings = [message for message in bots.cluster.logged("resource.remark") if "a startup hook" in message]
        assert len(warnings) == (added != "nothing")

    run(scenario, "aiogram")
