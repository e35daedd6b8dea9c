"""Objects that a Telegram bot creates once, and uses again when it returns to the same process."""

import asyncio
from functools import partial

import pytest

from tests.scenarios.sdks.bots import move, run, start

pytestmark = pytest.mark.slow


def create_conversation(bots, is_nested):
    """Return a persistent conversation of two messages. It replies with its step and the user's number of messages."""
    from telegram.ext import ConversationHandler, MessageHandler, filters

    def step(name, next_state):
        async def reply(update, context):
            context.user_data["count"] = context.user_data.get("count", 0) + 1
            await update.message.reply_text(f"{name} {context.user_data['count']}")
            await bots._store(update.message.text)
            return next_state

        return [MessageHandler(filters.TEXT, reply)]

    begin, states = step("begin", "asked"), {"asked": step("end", ConversationHandler.END)}
    if is_nested:
        inner = ConversationHandler(begin, states, [], name="inner", persistent=True)
        return ConversationHandler([inner], {}, [], name="outer", persistent=True)
    return ConversationHandler(begin, states, [], name="only", persistent=True, conversation_timeout=3600)


@pytest.mark.parametrize("reused", ["nothing", "persistence", "conversation", "nested conversation"])
def test_conversation_continues_from_what_the_last_holder_has_saved(reused, tmp_path):
    from telegram.ext import Application, PicklePersistence

    from pydrm.integrations.telegram import run as run_application

    class Persistence(PicklePersistence):
        async def get_conversations(self, name):
            """Omit those that have ended, as a database would."""
            return {key: state for key, state in (await super().get_conversations(name)).items() if state}

    async def scenario(bots):
        def create_handler(node):
            new_persistence = partial(Persistence, tmp_path / "state")
            new_conversation = partial(create_conversation, bots, "nested" in reused)
            persistence, conversation = new_persistence(), new_conversation()

            def build():
                builder = Application.builder().token(f"1:ann-{node}").base_url(f"{bots.vendor.url}/bot")
                app = builder.persistence(persistence if reused == "persistence" else new_persistence()).build()
                app.add_handler(conversation if "conversation" in reused else new_conversation())
                return app

            return partial(run_application, build=build)

        await start(bots, create_handler)
        await bots.verify()

        for node in "ba":
            await move(bots, node)
            await bots.verify()

        assert bots.ann.replies == ["begin 1", "end 2", "begin 3"]

    run(scenario, "telegram")


def handler_for(bots, node, dispatcher):
    from aiogram import Bot
    from aiogram.client.session.aiohttp import AiohttpSession
    from aiogram.client.telegram import TelegramAPIServer

    from pydrm.integrations.aiogram import run as run_dispatcher

    async def handler(hold):
        await run_dispatcher(hold, dispatcher, bot)

    bot = Bot(f"1:ann-{node}", AiohttpSession(api=TelegramAPIServer.from_base(bots.vendor.url)))
    return handler


@pytest.mark.parametrize("added", ["nested router", "nested middleware", "shutdown hook", "workflow data"])
def test_aiogram_startup_hook_is_reported_for_what_it_adds_at_any_depth(added):
    from aiogram import Dispatcher, Router

    async def scenario(bots):
        def create_handler(node):
            dispatcher = Dispatcher()
            inner = dispatcher.include_router(Router()).include_router(Router())
            additions = {
                "nested router": lambda: inner.include_router(Router()),
                "nested middleware": lambda: inner.message.middleware(lambda handler, *event: handler(*event)),
                "shutdown hook": lambda: dispatcher.shutdown.register(partial(asyncio.sleep, 0)),
                "workflow data": lambda: dispatcher.workflow_data.update(scheduler=object()),
            }

            @inner.startup()
            async def set_up():
                additions[added]()

            return handler_for(bots, node, dispatcher)

        await start(bots, create_handler)

        warnings = [message for message in bots.cluster.logged("resource.remark") if "a startup hook" in message]
        assert len(warnings) == (added != "workflow data")

    run(scenario, "aiogram")


def test_startup_hook_of_aiogram_dialog_is_repeated_only_until_it_has_succeeded():
    from aiogram import Dispatcher

    def hook(name):
        async def call(router):
            calls.append(name)
            if calls.count(name) == 1:
                raise RuntimeError("the first call fails")

        call.__module__ = name
        return call

    async def scenario(bots):
        dispatchers = {"a": Dispatcher(), "b": Dispatcher()}
        for name in ("aiogram_dialog.setup", "app"):
            dispatchers["a"].startup.register(hook(name))

        await start(bots, lambda node: handler_for(bots, node, dispatchers[node]))
        for node in "ba":
            await move(bots, node)

        assert calls == ["aiogram_dialog.setup"] * 2 + ["app"] * 3

    calls = []
    run(scenario, "aiogram")


def test_bot_with_aiogram_dialog_moves_back():
    aiogram_dialog = pytest.importorskip("aiogram_dialog")
    from aiogram import Dispatcher

    async def scenario(bots):
        def create_handler(node):
            dispatcher = Dispatcher()
            aiogram_dialog.setup_dialogs(dispatcher)  # it includes a dialog of its own
            dispatcher.message.register(store)
            return handler_for(bots, node, dispatcher)

        async def store(message):
            await bots._store(message.text)

        await start(bots, create_handler)

        for node in "ba":
            await move(bots, node)
            await bots.verify()

        assert (bots.stored, bots.cluster.logged("resource.remark")) == (["ann 1", "ann 2"], [])

    run(scenario, "aiogram")


def test_data_that_a_persistences_constructor_has_loaded_is_kept(tmp_path):
    from telegram.ext import Application, PicklePersistence

    from pydrm.integrations.telegram import _forget_earlier_runs

    class Downloaded(PicklePersistence):
        def __init__(self):
            super().__init__(tmp_path / "state")
            self.bot_data = {"plan": "paid"}

    application = Application.builder().token("1:ann").persistence(Downloaded()).build()

    _forget_earlier_runs(application)

    assert asyncio.run(application.persistence.get_bot_data()) == {"plan": "paid"}
