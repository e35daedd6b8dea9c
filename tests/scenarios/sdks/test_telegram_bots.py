"""Telegram bots as their SDKs' tutorials write them, under `run`."""

import asyncio
import importlib
import logging
import re
import sys
from functools import partial

import pytest

from tests.scenarios.docs.pages import blocks
from tests.scenarios.sdks.bots import fail_briefly, move, run, start
from tests.scenarios.sdks.telegram_bots import both_telegrams, telegram_bot


@both_telegrams
def test_telegram_hooks_run_on_the_holder_and_not_in_a_brief_outage(client):
    async def scenario(bots):
        events = []
        await start(bots, partial(telegram_bot, bots, bots._store, events))
        await fail_briefly(bots)

        await move(bots, "b")
        await move(bots, "a")

        await bots.verify()
        assert events == ["start a", "stop a", "start b", "stop b", "start a"]

    run(scenario, client)


@both_telegrams
@pytest.mark.parametrize("concurrently", [True, False])
def test_slow_telegram_listener_goes_to_the_next_holder_and_nothing_else_is_repeated(client, concurrently):
    async def scenario(bots):
        async def listener(text):
            if text == "ann 2" and bots.row()["holder"] == "a":
                await asyncio.Future()
            await bots._store(text)

        await start(bots, partial(telegram_bot, bots, listener, [], concurrently=concurrently))
        for _ in range(4):
            await bots.vendor.send(bots.ann)
            await asyncio.sleep(1)
        assert bots.ann.stored() == ({1, 3, 4} if concurrently else {1})
        assert bots.ann.acknowledged == {1}

        await move(bots, "b")

        await bots.verify()
        assert sorted(bots.stored) == [f"ann {number}" for number in range(1, 6)]

    run(scenario, client)


@both_telegrams
def test_moves_under_traffic_repeat_no_telegram_update(client):
    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            await asyncio.sleep(0.2)  # as for a reply

        async def keep_sending():
            while True:
                await bots.vendor.send(bots.ann)
                await asyncio.sleep(0.13)

        await start(bots, partial(telegram_bot, bots, listener, []))
        sending = asyncio.create_task(keep_sending())
        for node in "bababa":
            await asyncio.sleep(3)
            await move(bots, node)
        sending.cancel()

        await bots.verify()
        assert len(bots.stored) == bots.ann.sent

    run(scenario, client)


@both_telegrams
def test_slow_telegram_listeners_delay_no_other_update(client):
    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            await asyncio.sleep(3600)

        await start(bots, partial(telegram_bot, bots, listener, []))
        for _ in range(3):
            for _ in range(30):
                await bots.vendor.send(bots.ann)
            await asyncio.sleep(1)
            assert len(bots.stored) == len(bots.ann.stored()) == bots.ann.sent

        assert bots.ann.acknowledged == set()
        assert bots.vendor.throttled <= 1

    run(scenario, client)


@both_telegrams
@pytest.mark.parametrize(("window_s", "apart_s"), [(0.3, 0.01), (0.65, 0.15)], ids=["quick", "slow"])
def test_rest_of_an_album_arrives_while_its_first_listener_collects_it(client, window_s, apart_s):
    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            if text == "ann 1":
                await asyncio.sleep(window_s)
                album.extend(bots.stored)

        album, bots.vendor.latency_s = [], 0.05
        await start(bots, partial(telegram_bot, bots, listener, []))
        await asyncio.sleep(5)
        bots.vendor.throttled = 0

        for _ in range(3):
            await bots.vendor.send(bots.ann)
            await asyncio.sleep(apart_s)

        await bots.verify()
        assert (album[:3], bots.vendor.throttled) == (["ann 1", "ann 2", "ann 3"], 0)

    run(scenario, client)


@both_telegrams
def test_serial_telegram_bot_polls_once_for_each_message(client):
    async def scenario(bots):
        async def listener(text):
            await asyncio.sleep(0.3)
            await bots._store(text)

        await start(bots, partial(telegram_bot, bots, listener, [], concurrently=False))
        await asyncio.sleep(5)
        bots.vendor.requests.clear()

        for _ in range(5):
            await bots.vendor.send(bots.ann)
            await asyncio.sleep(2)

        assert (len(bots.stored), len(bots.vendor.requests)) == (5, 5)

    run(scenario, client)


@both_telegrams
def test_serial_telegram_bot_confirms_each_finished_update_and_no_other(client):
    async def scenario(bots):
        async def listener(text):
            await asyncio.sleep(10)
            await bots._store(text)

        await start(bots, partial(telegram_bot, bots, listener, [], concurrently=False))
        for _ in range(150):
            await bots.vendor.send(bots.ann)

        await asyncio.sleep(35)

        assert bots.ann.acknowledged == bots.ann.stored() == {1, 2, 3}

    run(scenario, client)


@both_telegrams
def test_telegram_ids_may_restart(client):
    async def scenario(bots):
        bots.vendor.id_shift = 5_000_000
        await start(bots, partial(telegram_bot, bots, bots._store, []))

        for shift, node in [(3_000_000, "b"), (9_000_000, "a")]:
            await bots.verify()
            await asyncio.sleep(40)
            bots.vendor.id_shift = shift
            await bots.verify()
            await move(bots, node)

        await bots.verify()
        assert len(bots.stored) == bots.ann.sent

    run(scenario, client)


@pytest.mark.parametrize(("client", "options"), [("aiogram", {}), ("telegram", {}), ("telegram", {"block": False})])
def test_stopping_node_lets_a_slow_listener_finish(client, options):
    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            await asyncio.sleep(10)
            finished.append(text)

        finished = []
        nodes = await start(bots, partial(telegram_bot, bots, listener, [], **options), close_timeout=15)
        await bots.vendor.send(bots.ann)
        await asyncio.sleep(1)

        began_at = asyncio.get_running_loop().time()
        await nodes["a"].stop()

        assert finished == ["ann 1"]
        assert asyncio.get_running_loop().time() - began_at < 12
        await asyncio.sleep(30)
        assert (bots.stored, len(bots.ann.consumers())) == (["ann 1"], 1)

    run(scenario, client)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # the SDK's, when its last save fails
def test_cancelled_step_of_a_telegram_conversation_does_not_lose_the_persistence(tmp_path):
    from telegram.ext import Application, ConversationHandler, MessageHandler, PicklePersistence, filters

    from pydrm.integrations.telegram import run as run_application

    async def scenario(bots):
        async def ask(update, context):
            context.user_data["question"] = update.message.text
            await bots._store(update.message.text)
            await asyncio.sleep(60)

        async def post_shutdown(app):
            stopped.append(app)

        def build():
            builder = Application.builder().token("1:ann-x").base_url(f"{bots.vendor.url}/bot")
            builder.persistence(PicklePersistence(tmp_path / "data", on_flush=True)).post_shutdown(post_shutdown)
            apps.append(app := builder.build())
            options = {"name": "chat", "persistent": True, "block": False}
            app.add_handler(ConversationHandler([MessageHandler(filters.TEXT, ask)], {}, [], **options))
            return app

        apps, stopped = [], []
        await start(bots, lambda node: partial(run_application, build=build))
        await bots.verify()

        await move(bots, "b")

        assert (apps[1].user_data[7], stopped) == ({"question": "ann 1"}, apps[:1])

    run(scenario, "telegram")


@both_telegrams
def test_long_telegram_outage_is_blamed_on_it_without_a_restart(client):
    async def scenario(bots):
        events = []
        await start(bots, partial(telegram_bot, bots, bots._store, events))

        await bots.vendor.fail(502)
        await asyncio.sleep(120)
        assert (bots.row()["origin"], bots.row()["cause"]) == ("third_party", "Telegram responded with an error")
        await bots.vendor.recover()

        await bots.verify()
        assert events == ["start a"]

    run(scenario, client)


@both_telegrams
def test_telegram_listener_that_is_cancelled_by_its_own_code_is_skipped(client):
    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            raise asyncio.CancelledError

        nodes = await start(bots, partial(telegram_bot, bots, listener, []))

        await bots.verify()
        await bots.verify()

        assert bots.stored == ["ann 1", "ann 2"]
        assert nodes["a"].status()["messages"]["discarded_messages"] == 2

    run(scenario, client)


def test_first_bot_of_the_manual_works(monkeypatch):
    from aiogram import Bot, Dispatcher
    from aiogram.client.session.aiohttp import AiohttpSession
    from aiogram.client.telegram import TelegramAPIServer

    code = next(one.code for one in blocks("python") if one.page == "docs/chat-bots.md")

    async def scenario(bots):
        async def on_message(message):
            await bots._store(message.text)

        def create_handler(node):
            session = AiohttpSession(api=TelegramAPIServer.from_base(bots.vendor.url))
            page = {"dp": Dispatcher(), "bot": Bot(f"1:ann-{node}", session)}
            page["dp"].message.register(on_message)
            lines = code.partition("if __name__")[0].splitlines()
            exec("\n".join(line for line in lines if "drm." not in line.replace("pydrm.", "")), page)
            return page["run_bot"]

        await start(bots, create_handler)

        await bots.verify()

    monkeypatch.setenv("PYDRM_CLUSTER", "bots")
    monkeypatch.setenv("PYDRM_NODE", "x")
    run(scenario, "aiogram")


def test_build_function_of_the_manual_works(monkeypatch):
    from telegram.ext import Application, ApplicationBuilder

    code = next(one.code for one in blocks("python") if one.page == "docs/chat-bots.md" and "def build" in one.code)

    async def scenario(bots):
        def create_handler(node):
            exec(code, page := {"start": None})
            return partial(import_run("telegram"), build=page["build"])

        monkeypatch.setenv("BOT_TOKEN", "1:ann-x")
        monkeypatch.setattr(Application, "builder", lambda: ApplicationBuilder().base_url(f"{bots.vendor.url}/bot"))
        await start(bots, create_handler)

        for node in "ba":
            await move(bots, node)
            await bots.vendor.send(bots.ann)
            bots.stored.append(f"ann {bots.ann.sent}")  # this bot ignores it
            await bots.until(lambda: not bots.ann.unacknowledged())

    run(scenario, "telegram")


def test_aiogram_bots_share_a_dispatcher_and_a_session_until_the_last_one_leaves():
    async def scenario(bots):
        events = []
        await start(bots, partial(telegram_bot, bots, bots._store, events))
        bob = bots.vendor.accounts["bob"]
        await bots.verify()
        await bots.until(bob.consumers)
        poll = list(bob.connections)

        await move(bots, "b")
        assert (events, list(bob.connections)) == (["start a", "start b"], poll)

        await bots.drm.remove("bob")
        await bots.until(lambda: events == ["start a", "start b", "stop a"])

    run(scenario, "aiogram", ("ann", "bob"))


def test_aiogram_storage_stays_open_for_a_bot_that_comes_back(monkeypatch):
    async def close(storage):
        closed.append(storage)

    async def scenario(bots):
        await start(bots, partial(telegram_bot, bots, bots._store, []))

        await move(bots, "b")

        assert closed == []

    closed = []
    monkeypatch.setattr("aiogram.fsm.storage.memory.MemoryStorage.close", close)
    run(scenario, "aiogram")


def test_stopped_telegram_application_is_not_run_again():
    async def scenario(bots):
        def create_handler(node):
            handler = telegram_bot(bots, bots._store, [], node)
            application = handler.keywords["build"]()
            return partial(handler, build=lambda: application)

        await start(bots, create_handler)

        await bots.drm.reconnect("ann")

        await bots.until(lambda: bots.row()["state"] == "failed")
        assert "a new Application" in bots.row()["detail"]

    run(scenario, "telegram")


@both_telegrams
def test_database_outage_stays_visible_while_it_blocks_further_updates(client):
    async def scenario(bots):
        await bots.start(on_two_nodes=True)
        await bots.drm.uncordon("b")
        await bots.verify()
        bots.database_is_down = True
        for _ in range(120):
            await bots.vendor.send(bots.ann)
        await asyncio.sleep(15)
        assert bots.row()["origin"] == "app"
        assert "the database is down" in bots.row()["detail"]

        await bots.drm.move("ann", "b")
        await asyncio.sleep(15)
        bots.database_is_down = False

        await bots.verify()
        assert len(bots.stored) == bots.ann.sent

    run(scenario, client)


def test_leftover_webhook_is_deleted_as_in_run_polling():
    async def scenario(bots):
        bots.vendor.has_webhook = True
        await bots.vendor.send(bots.ann)

        await start(bots, partial(telegram_bot, bots, bots._store, []))

        await bots.verify()
        assert bots.stored == ["ann 1", "ann 2"]

    run(scenario, "telegram")


def test_leftover_webhook_is_reported_because_start_polling_does_not_delete_it():
    async def scenario(bots):
        bots.vendor.has_webhook = True

        await bots.start()

        await bots.until(lambda: bots.row()["cause"] == "the bot has a webhook or another poller")
        bots.vendor.has_webhook = False
        await bots.verify()

    run(scenario, "aiogram")


@both_telegrams
def test_token_is_in_no_log_record_or_status(client, caplog):
    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            if client == "aiogram":  # as in aiohttp's error for a failed download
                raise ConnectionError(f"{bots.vendor.url}/file/bot{token}/photo")

        token = "1:ann-a"
        await start(bots, partial(telegram_bot, bots, listener, []))
        await bots.verify()
        await fail_briefly(bots, None)
        await bots.vendor.revoke(bots.ann)
        await bots.until(lambda: bots.row()["state"] == "failed")
        await bots.drm.reconnect("ann")  # the login fails with another error
        await asyncio.sleep(10)

        assert bots.row()["cause"] == "Telegram rejected the token"
        assert not re.search("ann-[ab]", f"{dict(bots.row())} {bots.drm.status()}")

    caplog.set_level(logging.DEBUG)
    run(scenario, client)

    assert "/bot{redacted}/" in caplog.text
    assert not re.search("ann-[ab]", caplog.text)


def test_task_from_post_init_stops_at_a_move():
    async def scenario(bots):
        async def tick(node):
            while True:
                ticks.append(node)
                await asyncio.sleep(1)

        def build(node):
            async def post_init(app):
                with pytest.warns(UserWarning, match="won't be automatically awaited"):
                    app.create_task(tick(node))

            app = telegram_bot(bots, bots._store, [], node).keywords["build"]()
            app.post_init = post_init
            return app

        ticks = []
        await start(bots, lambda node: partial(import_run("telegram"), build=partial(build, node)))

        await move(bots, "b")

        ticks.clear()
        await asyncio.sleep(5)
        assert set(ticks) == {"b"}

    run(scenario, "telegram")


def import_run(module):
    return importlib.import_module(f"pydrm.integrations.{module}").run


each_package = pytest.mark.parametrize(
    ("module", "package", "oldest"), [("aiogram", "aiogram", "3.34"), ("telegram", "python-telegram-bot", "22.8")]
)


@each_package
def test_missing_sdk_is_named(module, package, oldest, monkeypatch):
    monkeypatch.delitem(sys.modules, f"pydrm.integrations.{module}", raising=False)
    monkeypatch.setitem(sys.modules, module, None)

    with pytest.raises(ModuleNotFoundError, match=f'pip install "{package}>={oldest}"'):
        import_run(module)


@each_package
def test_outdated_sdk_is_named(module, package, oldest, monkeypatch):
    monkeypatch.delitem(sys.modules, f"pydrm.integrations.{module}", raising=False)
    monkeypatch.setattr("importlib.metadata.version", lambda name: "3.9.0")

    with pytest.raises(ImportError, match=f'not 3.9.0: pip install "{package}>={oldest}"'):
        import_run(module)
