"""A provider with a paged list of customers, each with an event stream, a polled feed and a webhook; and their app."""

import asyncio
import random
from collections import defaultdict

from aiohttp import web

from pydrm import HttpSource

NAMES = ["ann", "bob", "cat", "dan"]
FEEDS = [f"{name}/{kind}" for name in NAMES for kind in ("stream", "poll")]
PAGE_SIZE = 5


def set_up(drm):
    """The app forwards each event of a feed to the webhook of its customer."""

    async def forward(feed, number):
        await drm.publish(feed.partition("/")[0], [feed, number], event_id=f"{feed.replace('/', '-')}-{number}")

    @drm.on_message("event")
    async def event(message):
        await forward(message.resource.id, message.data)

    @drm.on_message("page")
    async def page(response):
        for number in response.data["items"]:
            await forward(response.resource.id, number)
        return {"params": {"after": response.data["newest"]}, "later": True}


class Provider:
    """
    All feeds have the events from 1 to `newest`. A request without a position only gets later ones.

    Attributes:
        host: Where `respond` is served.
        fetches: How often the first page was requested. Each time, the rows get a new order.
        limit: A parameter in each row's URL, which doesn't change the feed.
        fresh_starts: The feed of each request without a position.
        received: The numbers that the webhooks got, by feed.
    """

    def __init__(self, tick_s):
        self.host, self.newest, self.fetches, self.limit = "", 0, 0, 100
        self.fresh_starts, self.received = [], defaultdict(set)
        self._tick_s, self._random, self._rows, self._omitted, self._slips = tick_s, random.Random(1), [], {}, False

    def source(self):
        return HttpSource(
            "list", url=f"http://{self.host}/list", poll=2 * self._tick_s, next="next", allow_secrets=True
        )

    async def respond(self, request):
        name, _, kind = request.path[1:].partition("/")
        if name == "list":
            return self._page(int(request.query.get("offset", 0)))
        if kind == "hook":
            feed, number = await request.json()
            self.received[feed if feed.startswith(name) else f"{feed} at {name}"].add(number)
            return web.Response()
        given = request.query.get("after") or request.headers.get("Last-Event-ID")
        if given is None:
            self.fresh_starts.append(f"{name}/{kind}")
        after = self.newest if given is None else int(given)
        if kind == "poll":
            return web.json_response({"items": [*range(after + 1, self.newest + 1)], "newest": self.newest})
        stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await stream.prepare(request)
        await stream.write(f"id: {after}\n\n".encode())
        while True:
            await asyncio.sleep(self._tick_s)
            for after in range(after + 1, self.newest + 1):  # noqa: B020 (it continues from the last one)
                await stream.write(f"id: {after}\ndata: {after}\n\n".encode())

    async def change_list(self):
        """Disturb the list in each way, while the feeds get new events."""
        # Two fetches in a row lack Bob's rows, so they are closed. Only one lacks Ann's.
        self._omitted = {"ann": 1, "bob": 2}
        await self.produce()
        self._slips = True
        await self.produce()
        self.limit += 1
        self._omitted = {"cat": 1}
        await self.produce()

    async def produce(self):
        """Add an event at each poll of the list, until it has been fetched three times."""
        fetches = self.fetches + 3
        while self.fetches < fetches:
            self.newest += 1
            await asyncio.sleep(2 * self._tick_s)

    def is_delivered(self):
        return self.received == {feed: set(range(1, self.newest + 1)) for feed in FEEDS}

    def _page(self, offset):
        if not offset:
            self.fetches += 1
            self._rows = [row for name in NAMES if not self._omitted.get(name) for row in self._rows_of(name)]
            self._omitted = {name: times - 1 for name, times in self._omitted.items() if times}
            self._random.shuffle(self._rows)
        elif self._slips:
            # The first row moves to the end, so that of this page moves to the one that was read.
            self._rows, self._slips = [*self._rows[1:], self._rows[0]], False
        end = offset + PAGE_SIZE
        following = f"/list?offset={end}" if self._rows[end:] else None
        return web.json_response({"data": self._rows[offset:end], "next": following})

    def _rows_of(self, name):
        kinds = {
            "stream": {"kind": "http_stream", "decode": "json", "on_message": "event"},
            "poll": {"kind": "http_poll", "decode": "json", "interval": 2 * self._tick_s, "next_request": "page"},
            "hook": {"kind": "webhook", "topics": name, "secret": "whsec_" + "0" * 32, "allow": ["127.0.0.1/32"]},
        }
        url = f"http://{self.host}/{name}"
        return [{"id": f"{name}/{kind}", "url": f"{url}/{kind}?limit={self.limit}", **kinds[kind]} for kind in kinds]
