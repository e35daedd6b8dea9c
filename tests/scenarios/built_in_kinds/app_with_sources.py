"""An app whose sources are functions, on one node that keeps its state across deploys."""

import asyncio

from aiohttp import web

from pydrm import Resource, Webhook
from pydrm.manager.lifecycle.agreement import ABSENCE_S

# Long enough for a deleted entry to be paused, even if a source has delayed that once.
LATER_S = 2 * ABSENCE_S + 15


class App:
    """
    Attributes:
        received: The path and event id of each webhook request that was accepted.
        opened: The id and the last checkpoint of each feed that was opened.
        open: The ids of the feeds that are open.
        is_down: Whether the receivers respond with 500.
        gone: The paths that respond with 410.
    """

    def __init__(self, cluster, data_dir):
        self.cluster, self.data_dir, self.drm = cluster, data_dir, None
        self.received, self.opened, self.open, self.is_down = [], [], set(), False
        self.gone = set()

    async def serve(self):
        async def receive(request):
            if request.path[1:] in self.gone:
                return web.Response(status=410)
            if not self.is_down:
                self.received.append((request.path[1:], request.headers["webhook-id"]))
            return web.Response(status=500 if self.is_down else 200)

        self.host = await self.cluster.serve_http(receive)
        return self

    async def deploy(self, sources, register=lambda drm: None, /, **settings):
        """Restart the node with a function for each of *sources*, which maps names to lists that may change."""

        def set_up(drm):
            self.register_feed(drm)
            for name, rows in sources.items():
                drm.source(name, poll=3600)(rows if callable(rows) else rows.copy)
            register(drm)

        if self.drm is not None:
            await self.drm.stop()
        settings = {"data_dir": self.data_dir, "lease_ttl": 100, "stall_timeout": 100, **settings}
        self.drm = await self.cluster.start_node(set_up, **settings)
        await asyncio.sleep(3)
        return self.drm

    def register_feed(self, drm):
        drm.handler("feed", self._feed)

    def feed(self, id, **fields):
        return Resource(id, kind="feed", **fields)

    def webhook(self, id, path=None, **fields):
        url, secret = f"http://{self.host}/{path or id}", "whsec_" + "0" * 32
        return Webhook(id, **{"url": url, "topics": id, "secret": secret, "allow": ["127.0.0.1/32"], **fields})

    async def publish(self, topic, event_id):
        await self.drm.publish(topic, {}, event_id=event_id)
        await asyncio.sleep(2)

    async def recover(self, id):
        """End the receivers' outage, and have the webhook *id* try at once."""
        self.is_down = False
        await self.drm.webhooks.retry(id)
        await asyncio.sleep(2)

    def column(self, name):
        return {row["id"]: row[name] for row in self.drm.resources() if not row["kind"].startswith("source.")}

    async def _feed(self, hold):
        id = hold.resource.id
        self.opened.append((id, hold.last_checkpoint))
        await hold.checkpoint("position")
        self.open.add(id)
        try:
            hold.ready()
            await asyncio.Event().wait()
        finally:
            self.open.discard(id)
