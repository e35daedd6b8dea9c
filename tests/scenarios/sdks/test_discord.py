"""Discord bots as the tutorials of discord.py write them, under `run`."""

import asyncio
import contextlib
import logging
import re
from functools import partial
from unittest import mock

import pytest

from tests.scenarios.sdks.bots import move, run, start, until_open
from tests.scenarios.sdks.endings import ENDINGS, losses, lost_lease, planned_move, warnings
from tests.scenarios.sdks.host_apps import survive_own_cancellation, tasks_wrapped_by_sentry

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def without_warnings_about_voice(monkeypatch):
    for name in ("warn_nacl", "warn_dave"):
        monkeypatch.setattr(f"discord.VoiceClient.{name}", False, raising=False)


async def serve(bots, set_up=lambda client, node: None, *, listener=None, close_timeout=2, before=None):
    """Run a bot that passes each text to *listener*. *set_up* gets each new client."""
    import discord
    from discord.ext import commands

    from pydrm.integrations.discord import run

    def build(node):
        intents = discord.Intents.default()
        intents.message_content = True
        client = commands.Bot([], intents=intents, guild_ready_timeout=0.1)

        @client.listen()
        async def on_message(message):
            await (listener or bots._store)(message.content)

        set_up(client, node)
        return client

    def create_handler(node):
        async def handler(hold):
            if before:
                await before()
            await run(hold, partial(build, node), f"{hold.resource.id}-{node}")

        return handler

    return await start(bots, create_handler, close_timeout=close_timeout)


async def serve_class(bots, build):
    from pydrm.integrations.discord import run

    return await start(bots, lambda node: partial(run, build=build, token=f"ann-{node}"))


class Listener:
    def __init__(self, seconds=3600):
        self.seconds = seconds
        self.began, self.finished, self.cancelled = [], [], []

    async def __call__(self, text):
        self.began.append(text)
        try:
            await asyncio.sleep(self.seconds)
        except asyncio.CancelledError:
            self.cancelled.append(text)
            raise
        self.finished.append(text)


async def start_every_kind_of_listener(bots, listener, **options):
    """Start the listeners of an event, a slash command, a button and a modal, and three delayed deletions."""
    import discord

    class Form(discord.ui.Modal, title="form"):
        async def on_submit(self, interaction):
            await listener("modal")

    class Buttons(discord.ui.View):
        @discord.ui.button(label="open", custom_id="button")
        async def open(self, interaction, button):
            await interaction.response.send_modal(Form(custom_id="modal", timeout=180))
            await listener("button")

    def set_up(client, node):
        @client.tree.command(description="ask")
        async def ask(interaction: discord.Interaction):
            await interaction.response.send_message("soon", delete_after=listener.seconds)
            await (await interaction.followup.send("soon", wait=True)).delete(delay=listener.seconds)
            await interaction.channel.send("soon", view=Buttons(), delete_after=listener.seconds)
            await listener("command")

    nodes = await serve(bots, set_up, listener=listener, **options)
    await bots.vendor.send(bots.ann)
    interactions = [
        (2, {"id": "5", "name": "ask", "type": 1}),
        (3, {"custom_id": "button", "component_type": 2}),
        (5, {"custom_id": "modal", "components": []}),
    ]
    for count, (type, data) in enumerate(interactions, 2):
        await bots.vendor.interact(bots.ann, type, data)
        await bots.until(lambda count=count: len(listener.began) == count)
    return nodes


def tasks_of_discord():
    """Return the module and the function of each task that discord.py has started."""
    from pydrm.integrations._listeners import module_of, running_in

    return {(module_of(frame), frame.f_code.co_name) for _, frame in running_in("discord.")}


# --- as without pydrm ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("shards", [None, 1])
def test_bot_may_set_up_slowly_and_close_itself(shards):
    import discord
    from discord.ext import commands

    class Bot(commands.AutoShardedBot if shards else commands.Bot):
        async def setup_hook(self):
            clients.append(self)
            await asyncio.sleep(33 if len(clients) == 1 else 0)

        async def on_message(self, message):
            await self.store(message.content)
            if message.content == "ann 1":
                await self.close()

    async def scenario(bots):
        Bot.store = bots._store
        nodes = await serve_class(bots, partial(Bot, [], intents=discord.Intents.default(), shard_count=shards))
        await bots.vendor.send(bots.ann)
        await bots.until(lambda: len(clients) == 2)
        await until_open(bots, "a")

        await move(bots, "b")

        await bots.verify()
        assert ([client.is_closed() for client in clients], losses(nodes["a"])) == ([True, True, False], 0)

    clients = []
    run(scenario, "discord")


def test_overridden_methods_are_called_for_each_new_client():
    import discord

    class Bot(discord.Client):
        async def start(self, token, *, reconnect):
            calls.append("start")
            await super().start(token, reconnect=reconnect)

        async def setup_hook(self):
            discord.app_commands.CommandTree(self).add_command(discord.app_commands.Group(name="a", description="a"))
            calls.append("setup_hook")

        async def close(self):
            calls.append("close")
            await super().close()

    async def scenario(bots):
        await serve_class(bots, partial(Bot, intents=discord.Intents.default()))

        await bots.drm.reconnect("ann")

        await bots.until(lambda: len(calls) >= 5 and bots.ann.consumers())
        assert calls == ["start", "setup_hook", "close", "start", "setup_hook"]

    calls = []
    run(scenario, "discord")


@pytest.mark.parametrize("is_configured", [False, True])
def test_error_of_a_listener_goes_to_stderr_unless_logging_is_configured(is_configured, capsys, monkeypatch):
    async def scenario(bots):
        with monkeypatch.context() as patch:
            patch.setattr(logging.root, "handlers", logging.root.handlers if is_configured else [])
            await serve(bots)
            await move(bots, "b")
            bots.database_is_down = True
            await bots.vendor.send(bots.ann)
            await asyncio.sleep(1)

    logger = logging.getLogger("discord")
    monkeypatch.setattr(logger, "handlers", list(logger.handlers))
    try:
        run(scenario, "discord")
    finally:
        logger.setLevel(logging.NOTSET)

    assert capsys.readouterr().err.count("ConnectionRefusedError: the database is down") == (not is_configured)


# --- on one node only ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("around", [contextlib.nullcontext, tasks_wrapped_by_sentry])
def test_loops_run_only_on_the_holder_and_neither_delay_a_move_nor_count_as_lost(around):
    from discord.ext import commands, tasks

    def set_up(client, node):
        async def tick(name):
            while True:
                ticks.add((name, node))
                await asyncio.sleep(1)

        class Cog(commands.Cog):
            async def cog_load(self):
                self.task = asyncio.create_task(self.work())

            async def work(self):
                await tick("cog")

        async def work():
            await client.wait_until_ready()
            await tick("setup_hook")

        @client.event
        async def setup_hook():
            await client.add_cog(Cog())
            client.task = asyncio.create_task(work())

        @client.event
        async def on_ready():
            asyncio.current_task().set_name("renamed")  # as Sentry does on newer Pythons
            tasks.loop(seconds=1)(tick).start("tasks.loop")
            await tick("on_ready")

    async def scenario(bots):
        bots.cleanups.enter_context(around())
        await serve(bots, set_up, close_timeout=15)
        for node in "bab":
            await asyncio.sleep(1)
            await bots.drm.move("ann", node)
            await asyncio.sleep(5)
            ticks.clear()
            await asyncio.sleep(5)
            assert ticks == {(name, node) for name in ("cog", "setup_hook", "tasks.loop", "on_ready")}
        assert warnings(bots) == []

    ticks = set()
    run(scenario, "discord")


@pytest.mark.parametrize("end", ENDINGS)
def test_task_of_the_setup_hook_is_cancelled_although_it_has_cancelled_its_own_task(end):
    def set_up(client, node):
        async def work(client):
            await survive_own_cancellation()
            await asyncio.sleep(3600)

        @client.event
        async def setup_hook():
            tasks.append(asyncio.create_task(work(client)))

    async def scenario(bots):
        nodes = await serve(bots, set_up)

        await end(bots, nodes)

        assert tasks[0].cancelled()
        assert "resource.close_overdue" not in warnings(bots)

    tasks = []
    run(scenario, "discord")


@pytest.mark.parametrize("end", ENDINGS)
def test_task_that_its_cog_cancels_may_clean_up(end):
    from discord.ext import commands

    class Cog(commands.Cog):
        async def cog_load(self):
            self.task = asyncio.create_task(self.work())

        async def cog_unload(self):
            self.task.cancel()

        async def work(self):
            try:
                await asyncio.sleep(3600)
            finally:
                await asyncio.sleep(0.3)
                steps.append("cleaned up")

    def set_up(client, node):
        client.setup_hook = partial(client.add_cog, Cog())

    async def scenario(bots):
        nodes = await serve(bots, set_up)

        await end(bots, nodes)

        assert steps == ["cleaned up"]

    steps = []
    run(scenario, "discord")


def test_tasks_of_the_application_are_not_cancelled():
    def set_up(client, node):
        async def save():
            await asyncio.sleep(10)
            return client.user.name

        @client.event
        async def setup_hook():
            tasks.append(asyncio.create_task(asyncio.sleep(10, "pool")))

        @client.event
        async def on_message(message):
            tasks.append(asyncio.create_task(save()))

    async def scenario(bots):
        await serve(bots, set_up)
        await bots.verify()

        await move(bots, "b")

        assert await asyncio.gather(*tasks) == ["pool", "bot", "pool"]

    tasks = []
    run(scenario, "discord")


@pytest.mark.parametrize("before", [None, survive_own_cancellation])
def test_loop_may_clean_up_after_the_connection_has_closed(before):
    from discord.ext import tasks

    async def scenario(bots):
        def set_up(client, node):
            @tasks.loop(seconds=1)
            async def work():
                await asyncio.Future()

            @work.after_loop
            async def flush():
                await asyncio.sleep(1)
                consumers.append(bots.ann.consumers())

            @client.event
            async def setup_hook():
                work.start()

        consumers = []
        await serve(bots, set_up, before=before)

        await move(bots, "b")

        assert (consumers, warnings(bots)) == ([[]], [])

    run(scenario, "discord")


def test_listener_that_ignores_its_cancellation_does_not_keep_the_bot_connected():
    async def scenario(bots):
        async def listener(text):
            await bots._store(text)
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(3600)  # nothing refers to this task, so a bare future would be collected with it
            await asyncio.sleep(1)
            consumers.append(bots.ann.consumers())
            await asyncio.sleep(3600)

        consumers = []
        nodes = await serve(bots, listener=listener)
        await bots.verify()

        await move(bots, "b")

        assert (consumers, losses(nodes["a"])) == ([[]], 1)
        assert "resource.left_running" not in warnings(bots)

    run(scenario, "discord")


@pytest.mark.parametrize("end", [planned_move, lost_lease])
def test_sharded_bot_closes_while_its_shards_are_reconnecting(end):
    import discord

    class Bot(discord.AutoShardedClient):
        async def before_identify_hook(self, shard_id, *, initial):
            if shard_id in identified and self is clients[0]:
                waiting.append(shard_id)
                await asyncio.sleep(3600)
            identified.add(shard_id)

    def build():
        clients.append(Bot(intents=discord.Intents.default(), shard_count=4))
        return clients[-1]

    async def scenario(bots):
        nodes = await serve_class(bots, build)
        await bots.until(lambda: len(bots.ann.connections) == 4)
        for socket in list(bots.ann.connections)[1:]:
            await socket.send_json({"op": 9, "d": False})
        await bots.until(lambda: waiting)

        await end(bots, nodes)

        assert (clients[0].is_closed(), "a" in bots.ann.consumers()) == (True, False)
        assert not {"resource.stuck", "resource.left_running"} & set(warnings(bots))
        await asyncio.sleep(60)  # the heartbeat threads of those shards end at their next beat
        # The mock takes each additional shard for a second consumer.
        assert all(len(set(re.findall(r"\b[ab]\b", fault))) == 1 for fault in bots.vendor.faults)
        bots.vendor.faults.clear()
        bots.ann.is_revoked = True  # so that no node connects again while they stop

    clients, identified, waiting = [], set(), []
    run(scenario, "discord")


# --- outages ---------------------------------------------------------------------------------------------------------


@pytest.fixture
def attempts_every_ten_seconds(monkeypatch):
    monkeypatch.setattr("discord.backoff.ExponentialBackoff.delay", lambda self: 10)


@pytest.mark.usefixtures("attempts_every_ten_seconds")
def test_bot_keeps_its_session_through_short_outages_of_the_gateway():
    async def scenario(bots):
        await serve(bots)
        await bots.verify()

        for _ in range(3):
            await bots.vendor.fail(502)
            await asyncio.sleep(1)
            await bots.vendor.send(bots.ann)
            await asyncio.sleep(44)
            await bots.vendor.recover()
            await bots.verify()

        assert (bots.row()["holder"], bots.ann.stored()) == ("a", set(range(1, 8)))

    run(scenario, "discord")


@pytest.mark.parametrize(
    ("later_status", "backoff_s", "moves_after_s"), [(502, 2, 120), (502, 10, 120), (502, 1000, 120), (403, 10, 30)]
)
def test_bot_moves_if_the_outage_lasts_or_may_concern_only_its_node(
    later_status, backoff_s, moves_after_s, monkeypatch
):
    monkeypatch.setattr("discord.backoff.ExponentialBackoff.delay", lambda self: backoff_s)

    async def scenario(bots):
        await serve(bots)
        await bots.verify()
        await bots.vendor.fail(502)
        await bots.until(lambda: bots.vendor.rejections)
        await bots.vendor.fail(later_status)

        await asyncio.sleep(moves_after_s - 5)
        assert bots.row()["holder"] == "a"
        await asyncio.sleep(10)
        assert bots.row()["holder"] == "b"

    run(scenario, "discord")


@pytest.mark.usefixtures("attempts_every_ten_seconds")
@pytest.mark.parametrize("restarts", [False, True])
def test_outage_that_has_ended_does_not_move_the_bot_later(restarts):
    async def scenario(bots):
        await serve(bots)
        await bots.verify()
        await bots.vendor.fail(502)
        await bots.until(lambda: bots.vendor.rejections)
        await bots.vendor.recover()
        if restarts:
            await bots.drm.reconnect("ann")

        await asyncio.sleep(200)

        assert (bots.row()["holder"], bots.row()["state"]) == ("a", "open")

    run(scenario, "discord")


def test_server_error_of_a_voice_connection_is_no_outage():
    """discord.py opens those with the same HTTP session as the gateway."""
    import aiohttp

    async def scenario(bots):
        clients = []
        await serve(bots, lambda client, node: clients.append(client))
        await bots.verify()
        await bots.vendor.fail(502, path="/voice")
        await asyncio.sleep(10)  # that has interrupted the gateway too, which resumes
        with pytest.raises(aiohttp.WSServerHandshakeError, match="502"):
            await clients[0].http.ws_connect(f"{bots.vendor.url}/voice")

        await asyncio.sleep(200)

        assert (bots.row()["holder"], bots.row()["state"], len(clients)) == ("a", "open", 1)

    run(scenario, "discord")


# --- listeners at the end of a run -----------------------------------------------------------------------------------


def test_stop_waits_for_every_kind_of_listener_and_is_quiet():
    async def scenario(bots):
        listener = Listener(10)
        nodes = await start_every_kind_of_listener(bots, listener, close_timeout=15)

        await nodes["a"].stop()

        assert sorted(listener.finished) == ["ann 1", "button", "command", "modal"]
        await asyncio.sleep(5)
        assert (bots.ann.consumers(), warnings(bots)) == (["b"], [])

    run(scenario, "discord")


@pytest.mark.parametrize("end", ENDINGS)
def test_cancelled_listeners_and_deletions_are_counted(end):
    async def scenario(bots):
        listener = Listener()
        nodes = await start_every_kind_of_listener(bots, listener)

        await end(bots, nodes)

        await asyncio.sleep(5)
        assert (len(listener.cancelled), losses(nodes["a"])) == (4, 4 + 3)
        assert warnings(bots).count("message.lost") == 1
        assert "resource.left_running" not in warnings(bots)

    run(scenario, "discord")


def test_listener_that_is_cancelled_in_a_deliverer_is_counted():
    """Whatever becomes of its message, the rest of the listener is lost, such as its reply."""

    async def scenario(bots):
        async def store(text):
            if text == "ann 1":
                began.set()
                await asyncio.Future()
            bots.stored.append(text)

        began, bots._store = asyncio.Event(), store
        await bots.start(on_two_nodes=True)
        await until_open(bots, "a")
        await bots.drm.uncordon("b")
        for _ in range(3):
            await bots.vendor.send(bots.ann)
        await bots.until(began.is_set)
        await asyncio.sleep(1)

        await move(bots, "b")

        [lost] = bots.cluster.logged("message.lost")
        assert "lost 3 messages" in lost

    run(scenario, "discord")


def test_move_neither_awaits_nor_cancels_the_listeners_of_another_customer():
    async def scenario(bots):
        listener = Listener(14)
        await serve(bots, listener=listener, close_timeout=20)
        await bots.vendor.send(bots.vendor.accounts["bob"])
        await bots.until(lambda: listener.began)

        await move(bots, "b")

        assert (listener.finished, listener.cancelled) == ([], [])
        await bots.until(lambda: listener.finished)
        assert warnings(bots) == []

    run(scenario, "discord", ("ann", "bob"))


# --- errors ----------------------------------------------------------------------------------------------------------


def test_client_that_another_customer_uses_is_rejected():
    import discord

    from pydrm.integrations.discord import run as run_client

    async def scenario(bots):
        async def handler(hold):
            await run_client(hold, lambda: client, "ann-a")

        client = discord.Client(intents=discord.Intents.default())
        await start(bots, lambda node: handler)
        connections = dict(bots.ann.connections)

        await bots.drm.add(bots.resource("bob"))

        await bots.until(lambda: "a new Client" in bots.drm.resource("bob")["detail"])
        assert (bots.ann.connections, client.is_closed()) == (connections, False)

    run(scenario, "discord")


def test_client_in_place_of_a_function_is_rejected():
    import discord

    from pydrm import Permanent
    from pydrm.integrations.discord import run

    client = discord.Client(intents=discord.Intents.default())

    with pytest.raises(Permanent, match="a function that builds"):
        asyncio.run(run(mock.Mock(), client, "token"))


@pytest.mark.parametrize("error", [TimeoutError, AttributeError])
def test_error_of_setup_hook_is_not_blamed_on_discord_and_hides_the_token(error, caplog):
    def set_up(client, node):
        @client.event
        async def setup_hook():
            if node == "b":
                raise error(f"cannot store {client.http.token}")

    async def scenario(bots):
        await serve(bots, set_up)

        await bots.drm.move("ann", "b")

        await bots.until(lambda: "cannot store" in bots.row()["detail"])
        assert "Discord" not in str(bots.row()["cause"])
        assert "ann-b" not in f"{bots.row()} {bots.drm.history('ann')} {caplog.text}"

    run(scenario, "discord")


# --- the undocumented names of discord.py ----------------------------------------------------------------------------


def test_tasks_have_the_expected_modules_and_functions():
    import discord

    from pydrm.integrations import _discord_tasks as names

    async def scenario(bots):
        await start_every_kind_of_listener(bots, Listener())
        found.update(tasks_of_discord())

    found = set()
    run(scenario, "discord")

    modules = {module for module, _ in found}
    expected = {"client", "app_commands.tree", "ui.view", "ui.modal", "message", "interactions", "webhook.async_"}
    assert modules >= {f"discord.{name}" for name in expected}
    assert [prefix for prefix in names.LISTENER_MODULES if not any(one.startswith(prefix) for one in modules)] == []
    assert ("discord.ui.view", "__timeout_task_impl") in found and names.VIEW_TIMER == "__timeout_task_impl"
    functions = [getattr(one, "co_name", "") for one in discord.Client.close.__code__.co_consts]
    assert (names.CLOSER, "_close" in functions) == ("_close", True)


def test_task_of_an_event_has_its_name_in_the_expected_variable():
    def set_up(client, node):
        @client.event
        async def on_ready():
            names.append(asyncio.current_task().get_coro().cr_frame.f_locals["event_name"])

        client.add_listener(on_ready)

    async def scenario(bots):
        await serve(bots, set_up)
        await bots.until(lambda: len(names) == 2)

    names = []
    run(scenario, "discord")

    assert names == ["on_ready"] * 2


@pytest.mark.parametrize("name", ["PACKAGE", "LISTENER_MODULES", "VIEW_TIMER", "CLOSER", "CONNECTION_EVENTS"])
def test_bot_runs_and_moves_if_such_a_name_changes(name, monkeypatch):
    async def scenario(bots):
        listener = Listener(20)
        await start_every_kind_of_listener(bots, listener)

        await move(bots, "b")

        await bots.vendor.send(bots.ann)
        await bots.until(lambda: "ann 2" in listener.finished)

    is_tuple = name in ("LISTENER_MODULES", "CONNECTION_EVENTS")
    monkeypatch.setattr(f"pydrm.integrations._discord_tasks.{name}", ("renamed",) if is_tuple else "renamed")
    run(scenario, "discord")


@pytest.mark.parametrize("has_connection", [True, False], ids=["discord.py", "lavalink"])
def test_bot_leaves_its_voice_channels_without_waiting_for_the_gateway(has_connection, monkeypatch):
    import discord

    class Player(discord.VoiceProtocol):
        async def disconnect(self, *, force):
            await self.channel.guild.change_voice_state(channel=None)

    async def scenario(bots):
        clients = []
        await serve(bots, lambda client, node: clients.append(client))
        guilds = [mock.Mock(change_voice_state=mock.AsyncMock()) for _ in range(3)]
        for id, guild in enumerate(guilds):
            channel = mock.Mock(guild=guild, _get_voice_client_key=lambda id=id: (id, "guild_id"))
            voice = (discord.VoiceClient if has_connection else Player)(clients[0], channel)
            clients[0]._connection._add_voice_client(id, voice)
        began_at = asyncio.get_running_loop().time()

        await move(bots, "b")

        assert asyncio.get_running_loop().time() - began_at < 2
        assert [guild.change_voice_state.await_count for guild in guilds] == [1, 1, 1]

    for name in ("has_nacl", "has_dave"):
        monkeypatch.setattr(f"discord.voice_client.{name}", True, raising=False)
    monkeypatch.setattr("discord.voice_state.SocketReader", mock.Mock())  # a thread
    run(scenario, "discord")


def test_client_has_http_trace_and_resumes_with_ws_sequence():
    import aiohttp
    import discord

    trace = aiohttp.TraceConfig()

    client = discord.Client(intents=discord.Intents.default(), http_trace=trace)

    assert client.http.http_trace is trace
    assert client.ws is None
    assert {"ws", "sequence"} <= set(discord.Client.connect.__code__.co_names)


@pytest.mark.parametrize("name", ["http", "http_trace"])
def test_bot_runs_and_reports_a_revoked_token_without_such_an_attribute(name, monkeypatch):
    def without_name(owner, wanted, default):
        return default if wanted == name else getattr(owner, wanted, default)

    async def scenario(bots):
        await serve(bots)
        await move(bots, "b")
        await bots.verify()

        await bots.vendor.revoke(bots.ann)

        await bots.until(lambda: "rejected the token" in str(bots.row()["cause"]))

    # discord.py itself still needs the attribute.
    monkeypatch.setattr("pydrm.integrations.discord.getattr", without_name, raising=False)
    run(scenario, "discord")


def test_bot_connects_later_if_the_first_failure_is_not_recognized(monkeypatch):
    """As if `ws.sequence` had another name."""
    import discord

    async def connect(client, *, reconnect):
        monkeypatch.setattr(discord.Client, "connect", real)
        raise AttributeError("renamed", name="renamed", obj=None)

    async def scenario(bots):
        await bots.start()
        await bots.verify()

    real = discord.Client.connect
    monkeypatch.setattr(discord.Client, "connect", connect)
    run(scenario, "discord")
