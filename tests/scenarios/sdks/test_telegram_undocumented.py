"""The undocumented names of the Telegram SDKs that pydrm uses. Each still exists, and most are optional."""

import asyncio
import operator
import warnings
from functools import partial
from types import SimpleNamespace

import pytest

from tests.scenarios.sdks.bots import move, run, start
from tests.scenarios.sdks.telegram_bots import telegram_bot

AIOGRAM_NAMES = ["workflow_data", "shutdown.handlers", "storage", "storage.storage", "sub_routers", "observers"]


class Without:
    """Hides the dotted name *path* of *target* from pydrm. The SDK's own methods still see it, as after a renaming."""

    def __init__(self, target, path):
        self._target, self._path = target, path

    @property
    def __class__(self):
        return type(self._target)

    def __getattr__(self, name):
        first, _, rest = self._path.partition(".")
        if name != first:
            return getattr(self._target, name)
        if not rest:
            raise AttributeError(name)
        return Without(getattr(self._target, name), rest)


@pytest.mark.parametrize("name", [*AIOGRAM_NAMES, "emit_startup", "emit_shutdown"])
def test_aiogram_dispatcher_has(name):
    from aiogram import Dispatcher

    assert operator.attrgetter(name)(Dispatcher()) is not None


def test_aiogram_closes_its_storage_in_a_hook_whose_callback_is_fsm_close():
    from aiogram import Dispatcher

    dispatcher = Dispatcher()

    assert [hook.callback for hook in dispatcher.shutdown.handlers] == [dispatcher.fsm.close]


def test_aiogram_memory_storage_has_keys_with_a_bot_id():
    from aiogram import Dispatcher

    dispatcher = Dispatcher()

    asyncio.run(dispatcher.fsm.get_context(SimpleNamespace(id=7), chat_id=1, user_id=1).set_state("asked"))

    assert [key.bot_id for key in dispatcher.storage.storage] == [7]


@pytest.mark.parametrize("name", [*AIOGRAM_NAMES, "fsm.close"])
def test_aiogram_bot_runs_without(name, monkeypatch):
    from pydrm.integrations import aiogram

    def run_without(hold, dispatcher, bot, real=aiogram.run, **options):
        return real(hold, hidden.setdefault(dispatcher, Without(dispatcher, name)), bot, **options)

    async def scenario(bots):
        await start(bots, partial(telegram_bot, bots, bots._store, []))

        for node in "ba":
            await move(bots, node)
            await bots.verify()

        assert bots.stored == ["ann 1", "ann 2"]

    hidden = {}
    monkeypatch.setattr(aiogram, "run", run_without)
    run(scenario, "aiogram")


@pytest.mark.parametrize("module", ["telegram.ext._application", "telegram.ext._jobqueue"])
def test_python_telegram_bot_runs_tasks_with_the_application_as_a_local_variable_in(module):
    from pydrm.integrations import telegram

    async def scenario(bots):
        async def note(context=None):
            if asyncio.current_task() in telegram._tasks_with(app):
                modules.append(asyncio.current_task().get_coro().cr_frame.f_globals["__name__"])

        modules, app = [], telegram_bot(bots, bots._store, [], "a").keywords["build"]()
        await start(bots, lambda node: partial(telegram.run, build=lambda: app))

        app.create_task(note())
        app.job_queue.run_once(note, 0, job_kwargs={"misfire_grace_time": None})

        await bots.until(lambda: module in modules)

    run(scenario, "telegram")


def test_python_telegram_bot_runs_without_those_modules(monkeypatch):
    """The SDK then waits for a non-blocking handler by itself."""

    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            await asyncio.sleep(1)
            finished.append(text)

        finished = []
        await start(bots, partial(telegram_bot, bots, listener, [], block=False))

        for node in "ba":
            await bots.verify()
            await move(bots, node)

        assert finished == ["ann 1", "ann 2"]

    monkeypatch.setattr("pydrm.integrations.telegram._BACKGROUND", ("renamed",))
    run(scenario, "telegram")


@pytest.mark.parametrize("is_renamed", [False, True])
def test_python_telegram_bot_only_warns_of_a_missing_job_queue_without_its_private_name(is_renamed, monkeypatch):
    """`_job_queue` is None after a plain `pip install python-telegram-bot`."""
    from telegram.ext import Application

    from pydrm.integrations import telegram

    async def scenario(bots):
        def build(node):
            builder = Application.builder().token(f"1:ann-{node}").base_url(f"{bots.vendor.url}/bot")
            return builder.job_queue(None).build()

        await start(bots, lambda node: partial(telegram.run, build=partial(build, node)))

        await move(bots, "b")

    if is_renamed:
        monkeypatch.setattr(telegram, "getattr", lambda owner, name, default: default, raising=False)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        run(scenario, "telegram")

    assert any("No `JobQueue`" in str(one.message) for one in caught) == is_renamed
