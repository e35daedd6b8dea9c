"""
Each wrapper is extended as in its SDK's tutorial, and then meets an error, and a move away and back.

Every app replies with the number of messages that it remembers of a user. The same user writes to two customers' bots.
"""

import asyncio
import collections
import re

import pytest

from tests.scenarios.docs.three_nodes import RealCluster, all_open, start_three
from tests.scenarios.sdks.bots import fail_briefly, move, run, until_open
from tests.support.servers import redis_server

CUSTOMERS = ("ann", "bob")
SEVERAL_EACH = [f"{customer}{number}" for customer in CUSTOMERS for number in range(3)]
CHATS = ["aiogram", "telegram", "slack", "discord"]


def create_router():
    from aiogram import Router
    from aiogram.filters import StateFilter

    router = Router()

    @router.message(StateFilter(None))
    async def begin(message, state, deliver):
        await deliver(message)
        await state.set_state("counting")
        await state.update_data(count=1)
        await message.answer("1")

    @router.message(StateFilter("counting"))
    async def count(message, state, deliver, dispatcher):
        await deliver(message)
        data = await state.update_data(count=await state.get_value("count") + 1)
        return message.answer(str(data["count"]))  # the wrapper must send it

    return router


def add_conversation(app, deliver):
    from telegram.ext import ConversationHandler, MessageHandler, filters

    async def begin(update, context):
        context.user_data["count"] = 0
        return await count(update, context)

    async def count(update, context):
        await deliver(update.message)
        context.user_data["count"] += 1
        await update.message.reply_text(str(context.user_data["count"]))
        return "counting"

    states = {"counting": [MessageHandler(filters.TEXT, count)]}
    options = {"name": "count", "persistent": app.persistence is not None}
    app.add_handler(ConversationHandler([MessageHandler(filters.TEXT, begin)], states, [], **options))


def add_listener(app, deliver):
    counts = collections.Counter()

    @app.message(re.compile(r"\d"))
    async def count(message, say):
        await deliver(message)
        counts[message["user"]] += 1
        if counts[message["user"]] == 1:
            await say("1")
        else:
            await app.client.chat_postMessage(channel=message["channel"], text=str(counts[message["user"]]))


async def add_cog(client, unloaded):
    from discord.ext import commands

    class Counting(commands.Cog):
        def __init__(self):
            self.counts = collections.Counter()

        @commands.command(aliases=[*CUSTOMERS, *SEVERAL_EACH])
        async def count(self, context):
            self.counts[context.author.id] += 1
            await context.send(str(self.counts[context.author.id]))

        async def cog_unload(self):
            unloaded.append(self.counts.total())

    @client.event
    async def on_connect():
        """It must not replace the wrapper's listener."""

    client.command_prefix = ""
    await client.add_cog(Counting())


async def add_service(client, id):
    bucket = await client.jetstream().create_key_value(bucket=id)

    async def count(request):
        revision = await bucket.put("user", b"")
        await request.respond(b"%d" % revision)

    await client.subscribe(f"count.{id}", cb=count)
    await client.flush()


ADDITIONS = {
    "aiogram": "dispatcher.include_router(router)",
    "telegram": "add_conversation(app, deliver)",
    "slack": "add_listener(app, deliver)",
    "discord": "await add_cog(client, unloaded)",
    "nats": "await add_service(client, hold.resource.id)",
}


def extend(bots, *, replace=("", ""), addition=None, **names):
    """Add a line to each node's wrapper where its comment says. It may refer to *names*."""

    def edit(source, module):
        module.update({one.__name__: one for one in (add_conversation, add_listener, add_cog, add_service)})
        module.update({"unloaded": [], **names})
        if bots.client == "aiogram":
            module["router"] = create_router()  # one per process, as in `from handlers import router`
        assert replace[0] in source
        edited, count = re.subn("# Add your .*", addition or ADDITIONS[bots.client], source.replace(*replace))
        assert count == 1
        return edited

    bots.edit = edit


async def start(bots, **options):
    """Start two nodes with extended wrappers."""
    extend(bots, **options)
    await bots.start(on_two_nodes=True)
    await until_open(bots, "a")
    await bots.drm.uncordon("b")


async def talk(bots):
    """Write to each customer's bot, and return their replies."""
    if bots.client == "nats":
        return [int(await bots.vendor.request(f"count.{name}")) for name in CUSTOMERS]
    replies = []
    for account in bots.vendor.accounts.values():
        await bots.verify([account])
        await bots.until(lambda account=account: account.replies)
        replies += map(int, account.replies)
        account.replies.clear()
    return replies


@pytest.mark.parametrize("client", CHATS)
@pytest.mark.parametrize(("status", "delay"), [(502, 0), (429, 5), (None, 0)])
def test_brief_error_keeps_each_customers_state(client, status, delay, monkeypatch):
    async def scenario(bots):
        await start(bots)
        assert await talk(bots) == [1, 1]

        await fail_briefly(bots, status, delay)

        assert await talk(bots) == [2, 2]

    monkeypatch.setenv("SLACK_BOT_TOKEN", "xoxb-ann-a")  # bob's app must not use it
    # discord.py's backoff is random, and could add up to a move.
    monkeypatch.setattr("discord.backoff.ExponentialBackoff.delay", lambda self: 1)
    run(scenario, client, CUSTOMERS)


@pytest.mark.parametrize("client", CHATS)
def test_bot_that_moves_back_has_no_stale_state(client):
    async def scenario(bots):
        await start(bots)
        assert await talk(bots) == [1, 1]

        await move(bots, "b")
        assert await talk(bots) == [1, 2]

        await move(bots, "a")
        assert await talk(bots) == [1, 3]

    run(scenario, client, CUSTOMERS)


@pytest.mark.parametrize("client", CHATS)
def test_several_bots_per_customer_keep_their_own_state_on_three_nodes(client):
    async def scenario(bots):
        extend(bots)
        nodes = await start_three(bots.cluster, bots._register)
        bots.drm = nodes["a"]
        await bots.drm.add(*map(bots.resource, SEVERAL_EACH))
        await all_open(bots.drm)
        assert await talk(bots) == [1] * 6
        holders = [row["holder"] for row in bots.drm.resources()]

        await nodes["b"].stop()

        assert await talk(bots) == [1 if holder == "b" else 2 for holder in holders]
        await nodes["c"].stop()
        await nodes["a"].stop()

    run(scenario, client, SEVERAL_EACH)


async def assert_moves_keep_state(bots, count):
    await move(bots, "b")
    assert await talk(bots) == [count + 1, count + 1]
    await move(bots, "a")
    assert await talk(bots) == [count + 2, count + 2]


def test_aiogram_dialogs_move_with_redis(tmp_path):
    from aiogram.fsm.storage.redis import DefaultKeyBuilder, RedisStorage

    async def scenario(bots):
        keys = DefaultKeyBuilder(with_bot_id=True)
        storage = RedisStorage.from_url(f"redis://127.0.0.1:{redis.port}", key_builder=keys)
        bots.cleanups.push_async_callback(storage.close)
        await start(bots, replace=("MemoryStorage()", "storage"), storage=storage)
        assert await talk(bots) == [1, 1]

        await assert_moves_keep_state(bots, 1)

    with redis_server(tmp_path) as redis:
        run(scenario, "aiogram", CUSTOMERS, in_real_time=True)


@pytest.mark.parametrize("failure", ["outage", "outage with an error handler", "inside a listener"])
def test_aiogram_keeps_updates_while_its_storage_is_down(failure):
    from aiogram.fsm.storage.memory import MemoryStorage

    class Storage(MemoryStorage):
        is_down = fails_next_listener = False

        def check(self):
            if self.is_down:
                raise ConnectionRefusedError("the storage is down")

        async def get_state(self, key):
            self.check()
            return await super().get_state(key)

        async def set_state(self, key, state=None):
            self.check()
            await super().set_state(key, state)

    async def listener(message, state, deliver):
        storage.is_down, storage.fails_next_listener = storage.fails_next_listener, False
        await state.set_state("answered")
        await deliver(message)

    async def ignore(event):
        pass

    async def scenario(bots):
        addition = "dispatcher.message.register(listener)"
        if failure == "outage with an error handler":
            addition += "; dispatcher.errors.register(ignore)"
        names = {"storage": storage, "listener": listener, "ignore": ignore}
        await start(bots, replace=("MemoryStorage()", "storage"), addition=addition, **names)

        storage.fails_next_listener = failure == "inside a listener"
        storage.is_down = not storage.fails_next_listener
        for _ in range(6):
            await bots.vendor.send(bots.ann)
            await asyncio.sleep(10)
        assert bots.row()["origin"] == "app"
        storage.is_down = False

        await bots.verify()

    storage = Storage()
    run(scenario, "aiogram")


def test_telegram_conversations_move_with_a_persistence(tmp_path):
    from telegram.ext import PicklePersistence

    async def scenario(bots):
        replace = (".build()", ".persistence(persistence_of(hold.resource.id)).build()")
        await start(bots, replace=replace, persistence_of=lambda id: PicklePersistence(tmp_path / id))
        assert await talk(bots) == [1, 1]

        await assert_moves_keep_state(bots, 1)

    run(scenario, "telegram", CUSTOMERS)


def test_several_nats_consumers_per_customer_keep_their_positions_and_buckets_on_three_nodes():
    async def scenario(bots):
        async def count():
            await bots.verify()
            await bots.until(lambda: {row["state"] for row in bots.drm.resources()} == {"open"})
            return [int(await bots.vendor.request(f"count.{id}")) for id in SEVERAL_EACH]

        extend(bots)
        nodes = await start_three(RealCluster(bots.cleanups), bots._register)
        bots.drm = nodes["a"]
        await bots.drm.add(*map(bots.resource, SEVERAL_EACH))
        await all_open(bots.drm)
        assert await count() == [1] * 6

        await nodes["b"].stop()

        assert await count() == [2] * 6
        assert sorted(bots.stored) == [f"{id} {number}" for id in SEVERAL_EACH for number in (1, 2)]

        await bots.drm.remove("ann0")
        await bots.until(lambda: not bots.drm.resource("ann0"))
        assert (await bots.vendor.streams.consumer_info("ann0", "ann0")).name == "ann0"

    run(scenario, "nats", SEVERAL_EACH)


def test_nats_service_and_bucket_survive_an_error_and_moves():
    async def scenario(bots):
        await start(bots)
        assert await talk(bots) == [1, 1]

        await bots.drm.cordon("b")
        await bots.vendor.fail(503)
        await bots.vendor.recover()
        await bots.verify()
        assert await talk(bots) == [2, 2]

        await bots.drm.uncordon("b")
        await assert_moves_keep_state(bots, 2)

    run(scenario, "nats", CUSTOMERS)


@pytest.mark.parametrize("client", ["aiogram", "telegram"])
def test_failed_confirmation_does_not_repeat_a_step_of_a_dialog(client):
    async def scenario(bots):
        await start(bots)
        bots.database_is_down = True
        await bots.vendor.send(bots.ann)
        await bots.until(lambda: bots.row()["origin"] == "app")

        await bots.vendor.fail(502, path="getUpdates")
        bots.database_is_down = False
        await bots.until(lambda: bots.vendor.rejections)
        await bots.vendor.recover()

        assert await talk(bots) == [1, 2]

    run(scenario, client)


@pytest.mark.parametrize(("job_s", "order"), [(1, ["ended on a", "began on b"]), (10, ["began on b"])])
def test_telegram_jobs_survive_an_error_and_stop_at_a_move(job_s, order):
    """The move waits for a running job, within `close_timeout`, and then cancels it."""
    events = []
    queues = {}

    async def job(context):
        await asyncio.sleep(job_s)
        events.append("ended on a")
        context.job_queue.run_once(job, 1, job_kwargs={"misfire_grace_time": None})

    def add_jobs(node, queue):
        events.append(f"began on {node}")
        queues[node] = queue

    async def scenario(bots):
        await start(bots, addition="add_jobs(hold.node, app.job_queue)", add_jobs=add_jobs)
        timer = queues["a"].run_once(job, 3600)
        await fail_briefly(bots)
        assert queues["a"].jobs() == (timer,)

        queues["a"].run_once(job, 0, job_kwargs={"misfire_grace_time": None})
        await move(bots, "b")
        await asyncio.sleep(30)

        assert events == ["began on a", *order]
        assert not queues["a"].scheduler.running

    run(scenario, "telegram")


def test_telegram_bot_whose_polls_keep_failing_backs_off():
    """Logins still work. It tries every 5 s."""

    async def scenario(bots):
        await bots.start()
        await bots.verify()
        await bots.vendor.fail(502, path="getUpdates")
        await asyncio.sleep(60)
        bots.vendor.rejections = 0

        await asyncio.sleep(120)

        assert 0 < bots.vendor.rejections <= 25
        await bots.vendor.recover()
        await bots.verify()

    run(scenario, "telegram")


def test_discord_cog_is_unloaded_at_a_move():
    async def scenario(bots):
        unloaded = []
        await start(bots, unloaded=unloaded)
        await talk(bots)

        await move(bots, "b")

        assert unloaded == [1]

    run(scenario, "discord")
