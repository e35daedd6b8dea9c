"""An ordinary Telegram bot for each SDK."""

from functools import partial

import pytest


def telegram_bot(bots, listener, events, node, *, concurrently=True, block=True):
    """Return a handler whose bot passes each text to *listener*, and whose hooks append to *events*."""

    def hook(name):
        async def append(*arguments):
            events.append(f"{name} {node}")

        return append

    if bots.client == "aiogram":
        from aiogram import Bot, Dispatcher
        from aiogram.client.session.aiohttp import AiohttpSession
        from aiogram.client.telegram import TelegramAPIServer

        from pydrm.integrations.aiogram import run

        dispatcher = Dispatcher()
        dispatcher.startup.register(hook("start"))
        dispatcher.shutdown.register(hook("stop"))
        session = AiohttpSession(api=TelegramAPIServer.from_base(bots.vendor.url))
        clients = {id: Bot(f"{number}:{id}-{node}", session) for number, id in enumerate(bots.vendor.accounts, 1)}

        @dispatcher.message()
        async def on_message(message):
            await listener(message.text)

        async def handler(hold):
            await run(hold, dispatcher, clients[hold.resource.id], handle_as_tasks=concurrently)

        return handler

    from telegram.ext import Application, MessageHandler, filters

    from pydrm.integrations.telegram import run

    def build():
        builder = Application.builder().token(f"1:ann-{node}").base_url(f"{bots.vendor.url}/bot")
        app = builder.post_init(hook("start")).post_shutdown(hook("stop")).concurrent_updates(concurrently).build()
        app.add_handler(MessageHandler(filters.TEXT, lambda update, context: listener(update.message.text), block))
        return app

    return partial(run, build=build)


both_telegrams = pytest.mark.parametrize("client", ["aiogram", "telegram"])
