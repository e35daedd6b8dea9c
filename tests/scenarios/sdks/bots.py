"""
Runs a wrapper of examples/sdks or a recipe of the manual in this process, against a local server.

An SDK is imported only when its wrapper is used, so the recipes also run where none is installed.
"""

import asyncio
import contextlib
import importlib
import os
import re
import socket
import types
import zlib
from unittest import mock

import yarl

import pydrm
from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds import cluster as virtual
from tests.scenarios.docs.pages import ROOT, blocks, imported_by
from tests.scenarios.sdks.vendors import Discord, Slack, Telegram
from tests.support.waiting import PATIENCE_S

WRAPPERS = {
    "aiogram": "aiogram_bot",
    "telegram": "telegram_bot",
    "slack": "slack_app",
    "discord": "discord_bot",
    "nats": "nats_consumer",
}
# The page of each recipe, and a pattern that finds its code blocks.
RECIPES = {
    "telegram_recipe": ("docs/http-poll.md", "getUpdates"),
    "slack_recipe": ("docs/websocket-logins.md", "def revoked|def connect_slack"),
    "discord_recipe": ("docs/websocket-logins.md", "def revoked|def connect_discord"),
}
FAKES = {"aiogram": Telegram, "telegram": Telegram, "slack": Slack, "discord": Discord}
TOKEN_PREFIXES = {"telegram": "1:", "slack": "xapp-", "discord": ""}


def run(scenario, client, names=("ann",), *, in_real_time=False):
    """Call *scenario* with the `Bots` of *client*. Time is virtual by default, except with the real NATS server."""

    async def main(cluster=None):
        bots = Bots(client, names, cluster)
        async with bots.vendor.serving(), bots.cleanups:
            await scenario(bots)
        assert bots.vendor.faults == []

    def resolve(host, *arguments, real=socket.getaddrinfo, **options):
        assert host in ("127.0.0.1", b"127.0.0.1"), f"the tests may only connect to 127.0.0.1, not to {host!r}"
        return real(host, *arguments, **options)

    with mock.patch("socket.getaddrinfo", resolve):
        if in_real_time or client == "nats":
            asyncio.run(main())
        else:
            virtual.run(main)


class Bots:
    """
    An app with one resource for each account of `vendor`.

    Attributes:
        ann: The first account.
        stored: The texts in the app's database.
        edit: Gets the source and the globals of each node's copy of the wrapper, and returns the source to run.
    """

    def __init__(self, client, names, cluster):
        self.client = client
        self.stored = []
        self.edit = lambda source, names: source
        self.database_is_down = False
        self.cleanups = contextlib.AsyncExitStack()
        self.cluster = cluster
        self._kind = client.removesuffix("_recipe")
        server = FAKES.get(self._kind) or importlib.import_module("tests.scenarios.sdks.nats_server").Nats
        self.vendor = server(names, lambda: self.stored)
        self.ann = self.vendor.accounts[names[0]]

    async def start(self, *, on_two_nodes=False):
        """Start node a, and add the resources. A second node, b, is cordoned."""
        if self.cluster is None and on_two_nodes:
            peers = {"b": f"127.0.0.1:{self.cleanups.enter_context(Ports()).reserve()}"}
            b = await self._start_in_real_time("b", peers=peers, bind=peers["b"])
            self.cleanups.push_async_callback(b.stop)
            bind = f"127.0.0.1:{self.cleanups.enter_context(Ports()).reserve()}"
            self.drm = await self._start_in_real_time("a", peers=peers, bind=bind, role="worker")
            await b.balance()  # as in `start_pair`
            await b.cordon("b")
        elif self.cluster is None:
            self.drm = await self._start_in_real_time("a")
        elif on_two_nodes:
            _, self.drm = await self.cluster.start_pair(self._register)
        else:
            self.drm = await self.cluster.start_node(self._register)
        self.cleanups.push_async_callback(self.drm.stop)
        await self.drm.add(*map(self.resource, self.vendor.accounts), timeout=PATIENCE_S)

    def resource(self, name, subject=None):
        if self.client in RECIPES:
            return pydrm.Resource.from_dict(self._page["resource"].to_dict() | {"id": name})
        return pydrm.Resource(name, kind=self.client, url=self.vendor.url_for(name), subject=subject or name)

    def row(self):
        return self.drm.resource(self.ann.name)

    async def until(self, condition, patience_s=PATIENCE_S):
        loop = asyncio.get_running_loop()
        deadline = loop.time() + patience_s
        while not condition():
            assert loop.time() < deadline, (self.vendor.faults, self.stored[-5:], dict(self.row()))
            await asyncio.sleep(0.2)

    async def verify(self, accounts=None):
        """Send a message to each account. All messages so far get stored and acknowledged, and nothing is failing."""
        accounts = accounts or self.vendor.accounts.values()
        await self.until(lambda: all(account.consumers() for account in accounts))
        for account in accounts:
            await self.vendor.send(account)
        await self.until(lambda: all(map(self._is_healthy, accounts)))

    async def _start_in_real_time(self, node, **settings):
        settings |= {"lease_ttl": 60, "stall_timeout": 60, "even_after": 3600}
        drm = pydrm.ResourceManager(cluster="bots", node=node, **settings)
        self._register(drm)
        await drm.start()
        return drm

    def _is_healthy(self, account):
        row = self.drm.resource(account.name)
        if (row["state"], row["origin"]) != ("open", None):
            return False
        if self.vendor.has_acknowledgements and account.unacknowledged():
            return False
        return len(account.stored()) == account.sent

    async def _store(self, text):
        if self.database_is_down:
            raise ConnectionRefusedError("the database is down")
        self.stored.append(text)

    def _register(self, drm):
        if self.client in WRAPPERS:
            load_wrapper(self.client, self.vendor.url, lambda id: f"{id}-a", self._store, self.edit).set_up(drm)
            return

        async def load_token(id):
            return f"{TOKEN_PREFIXES[self._kind]}{id}-{drm.status()['node']}"

        page, pattern = RECIPES[self.client]
        code = "".join(one.code for one in blocks("python") if one.page == page and re.search(pattern, one.code))
        self._page = imported_by(page) | {
            "drm": drm,
            "load_token": load_token,
            "save_event": lambda event: self._store(event.get("content") or event["event"]["text"]),
            "save_update": lambda id, update: self._store(update["message"]["text"]),
        }
        exec(re.sub(r"s://[\w.]+", self.vendor.url.removeprefix("http"), code), self._page)


async def start(bots, create_handler, **options):
    """Start two nodes. *create_handler* is called once for each, with its name, as the bot's script would be run."""

    def set_up(drm):
        nodes[node := drm.status()["node"]] = drm
        drm.handler(bots.client, create_handler(node), **options)

    def edit(source, module):
        module["set_up"] = set_up
        return "import discord" if bots.client == "discord" else ""

    bots.edit, nodes = edit, {}
    await bots.start(on_two_nodes=True)
    await until_open(bots, "a")
    await bots.drm.uncordon("b")
    return nodes


async def until_open(bots, holder):
    await bots.until(lambda: bots.row()["holder"] == holder and {r["state"] for r in bots.drm.resources()} == {"open"})


async def move(bots, node):
    await bots.drm.move("ann", node)
    await until_open(bots, node)


async def fail_briefly(bots, status=502, delay=0):
    await bots.vendor.fail(status, delay=delay)
    await bots.until(lambda: bots.vendor.rejections)
    await asyncio.sleep(2)
    await bots.vendor.recover()
    await asyncio.sleep(40)  # long enough for a move, if the recovery went unnoticed


def load_wrapper(kind, url, token_of, store, edit=lambda source, names: source):
    """Return a copy of the example for *kind*, pointed at *url*. *token_of* returns the end of a resource's token."""
    # httpx rejects the empty file that tests/conftest.py names.
    os.environ.pop("SSL_CERT_FILE", None)
    path = ROOT / "examples" / "sdks" / f"{WRAPPERS[kind]}.py"
    example = types.ModuleType(path.stem)
    exec(compile(edit(path.read_text(), vars(example)), path, "exec"), vars(example))
    example.store = store

    async def load_token(id):
        if kind == "aiogram":  # it tells bots apart by the number in their token
            return f"{zlib.crc32(id.encode())}:{token_of(id)}"
        return TOKEN_PREFIXES[kind] + token_of(id)

    async def load_tokens(id):
        return f"xoxb-{token_of(id)}", await load_token(id)

    match kind:
        case "aiogram" | "telegram":
            example.API_URL = url
            example.load_token = load_token
        case "slack":
            example.API_URL = f"{url}/api/"
            example.load_tokens = load_tokens
        case "discord":
            example.discord.http.Route.BASE = f"{url}/api"
            example.discord.gateway.DiscordWebSocket.DEFAULT_GATEWAY = yarl.URL(url).with_scheme("ws")
            example.load_token = load_token
    return example
