"""
The features that `Link` doesn't use, each with a trouble that makes a node remember something. For the census.

Each waits until its trouble has had its effect, because a census finds nothing in code that hasn't run.
"""

import asyncio
import json
import tempfile
from collections import Counter
from itertools import count
from pathlib import Path

from aiohttp import web

from pydrm import FileSource, HttpSource, Resource, Webhook
from tests.scenarios.failure_rules.third_party import SIGNING_KEY

PATIENCE_S = 120


def register(features, drm):
    """Register the custom kinds and a source plugin. *features* has each `Feature` by its name."""

    def work(hold):
        features[hold.resource["feature"]].work(hold)

    @drm.handler("async")
    async def coroutine(hold):
        while True:
            work(hold)
            await asyncio.sleep(1)

    @drm.handler("blocking")
    def blocking(hold):
        work(hold)
        while not hold.wait(1):
            work(hold)

    @drm.handler("idle")
    async def idle(hold):
        hold.ready()
        await asyncio.Event().wait()

    @drm.source("plugin")
    class Plugin:
        def setup(self, config, api):
            self._name = config["feature"]

        def fetch_resources(self):
            features[self._name].check()
            return features[self._name].listed("plugin")


class Feature:
    """One customer's use of a feature. Its *name* is also its budget group, and begins the ids of its resources."""

    def __init__(self, name, cluster, drm):
        self.name, self._cluster, self._drm = name, cluster, drm
        self._is_broken, self._errors = False, count()

    def check(self):
        if self._is_broken:
            raise OSError(f"error {next(self._errors)} of {self.name}")

    async def remove(self):
        await self._drm.remove(*(row["id"] for row in self._rows() if not row["source"]))
        await self._drm.budgets.remove(self.name)
        await self._until(lambda: not self._rows())

    def _rows(self):
        return [row for row in self._drm.resources() if row["id"].startswith(self.name)]

    def _works(self):
        return all(row["state"] == "open" and not row["failing_since"] for row in self._rows())

    def _logged(self, event_name):
        return sum(self.name in text for text in self._cluster.logged(event_name))

    async def _until(self, condition):
        for _ in range(2 * PATIENCE_S):
            if condition():
                return
            await asyncio.sleep(0.5)
        raise AssertionError(f"{self.name} is stuck: {self._rows()}")

    async def _break_until(self, condition):
        self._is_broken = True
        await self._until(condition)
        self._is_broken = False


class CustomKinds(Feature):
    """An async and a blocking handler raise errors whose texts never repeat."""

    KINDS = ("async", "blocking")

    async def add(self):
        self._calls = set()  # (kind, whether it raised)
        fields = {"feature": self.name, "give_up_after": 100}
        await self._drm.add([Resource(f"{self.name}.{kind}", kind=kind, **fields) for kind in self.KINDS])

    def work(self, hold):
        self._calls.add((hold.resource.kind, self._is_broken))
        self.check()
        hold.ready()
        hold.note_message()
        hold.note_checkpoint(hold.token)

    async def fail_and_recover(self):
        await self._break_until(lambda: self._calls >= {(kind, True) for kind in self.KINDS})
        self._calls.clear()
        await self._until(lambda: self._calls >= {(kind, False) for kind in self.KINDS})


class Sources(Feature):
    """A source of each kind fails, and then replaces an entry. The HTTP source first withholds that removal."""

    KINDS = ("file", "http", "plugin")

    async def add(self):
        self._version, self._has_more = 0, False
        self._path = Path(self._cluster.cleanups.enter_context(tempfile.TemporaryDirectory()), "list.json")
        self._path.write_text(json.dumps(self.listed("file")))
        url = f"http://{await self._cluster.serve_http(self._respond)}/"
        fields = {"poll": 2, "budget": self.name, "give_up_after": 100}
        await self._drm.add(
            FileSource(f"{self.name}.file", path=str(self._path), **fields),
            HttpSource(f"{self.name}.http", url=url, **fields),
            Resource(f"{self.name}.plugin", kind="source.plugin", config={"feature": self.name}, **fields),
        )

    def listed(self, kind):
        suffixes = ("kept", self._version)
        return [{"id": f"{self.name}.{kind}.{suffix}", "kind": "idle"} for suffix in suffixes]

    async def fail_and_recover(self):
        await self._until(self._is_in_sync)
        self._path.write_text("[")
        await self._break_until(lambda: all(row["failing_since"] for row in self._rows() if not row["source"]))
        self._version, self._has_more = self._version + 1, True
        self._path.write_text(json.dumps(self.listed("file")))
        await self._until(lambda: any("removals withheld" in row["detail"] for row in self._rows()))
        self._has_more = False
        await self._until(self._is_in_sync)

    def _is_in_sync(self):
        listed = {entry["id"] for kind in self.KINDS for entry in self.listed(kind)}
        return listed == {row["id"] for row in self._rows() if row["source"]}

    async def _respond(self, request):
        if self._is_broken:
            return web.Response(status=500)
        page = {"data": self.listed("http"), "has_more": self._has_more}
        return web.json_response(page, headers={"ETag": f'"{self._version}"'})


class SpacedPolls(Feature):
    """Polls on both nodes share a rate, and are spaced after a rate limit."""

    async def add(self):
        self._statuses = Counter()
        url = f"http://{await self._cluster.serve_http(self._respond)}/"
        await self._drm.budgets.set(self.name, requests_per_second=4)
        fields = {"kind": "http_poll", "url": url, "interval": 2, "budget": self.name}
        for node in "ab":
            await self._drm.add(Resource(f"{self.name}.{node}", **fields))
            await self._drm.move(f"{self.name}.{node}", node)

    async def fail_and_recover(self):
        await self._until(self._works)
        await self._break_until(lambda: self._statuses[429])
        self._statuses.clear()
        await self._until(lambda: self._statuses[200] >= 4)

    async def _respond(self, request):
        self._statuses[status := 429 if self._is_broken else 200] += 1
        return web.Response(status=status, headers={"Retry-After": "1"} if self._is_broken else {})


class UsedUpBudget(Feature):
    """A failing websocket is moved to a full node, and freed there. Then the group's sessions run out."""

    async def add(self):
        url = f"ws://{await self._cluster.serve_http(self._respond)}/{{id}}"
        self._good, self._bad = f"{self.name}.good", f"{self.name}.bad"
        await self._set_sessions(1000)
        for id in (self._good, self._bad):
            await self._drm.add(Resource(id, kind="websocket", url=url, budget=self.name, give_up_after=1))

    async def fail_and_recover(self):
        await self._set_sessions(1000)
        await self._until(self._works)
        token, self._is_broken = self._drm.resource(self._bad)["token"], True
        await self._drm.reconnect(self._bad)
        await self._break_until(lambda: self._drm.resource(self._bad)["token"] != token)
        await self._until(self._works)
        await self._set_sessions(1)
        await self._until(lambda: self._logged("budget.sessions_used"))

    async def _set_sessions(self, limit):
        await self._drm.budgets.set(self.name, connections_per_node=1, sessions_per_day=limit)

    async def _respond(self, request):
        if self._is_broken and request.path.endswith("bad"):
            return web.Response(status=500)
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.receive()
        return socket


class SmallReceiver(Feature):
    """A receiver with one worker fails until it is logged, and then gets a burst."""

    async def add(self):
        self._worker = asyncio.Lock()
        url = f"http://{await self._cluster.serve_http(self._respond)}/"
        fields = {"timeout": 1, "retry_schedule": [1] * 100, "budget": self.name, "allow": ["127.0.0.1"]}
        await self._drm.add(Webhook(self.name, url=url, topics=self.name, secret=SIGNING_KEY, **fields))

    async def fail_and_recover(self):
        warnings, self._is_broken = self._logged("webhook.failing"), True
        await self._drm.publish(self.name, {})
        await self._break_until(lambda: self._logged("webhook.failing") > warnings)
        await self._until(self._works)
        await asyncio.gather(*(self._drm.publish(self.name, {}) for _ in range(24)))
        await self._until(lambda: not self._drm._node.engine.state.event_store.backlog(self.name))
        assert "window" in self._drm.get_checkpoint(self.name)

    async def _respond(self, request):
        if self._is_broken:
            return web.Response(status=500)
        async with self._worker:
            return await asyncio.sleep(0.13, web.Response())


FEATURES = [CustomKinds, Sources, SpacedPolls, UsedUpBudget, SmallReceiver]
