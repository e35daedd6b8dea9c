"""A customer's webhook, and a receiver for its test events."""

import asyncio
import json

from aiohttp import web

from pydrm import Webhook
from tests.handlers.webhook.deliveries import SECRET
from tests.handlers.webhook.receiver import Received


def hook(url, **fields):
    return Webhook("hook", url=url, topics="#", secret=SECRET, allow=["127.0.0.1/32"], **fields)


PING = {"type": "ping"}


class Receiver:
    """Responds to tests with `to_tests`, and to other events with `to_events`: a status and headers."""

    def __init__(self, to_tests=(200, {}), to_events=(200, {}), takes_s=0.0):
        self.to_tests, self.to_events, self.takes_s = to_tests, to_events, takes_s
        self.tests, self.events = [], []

    async def respond(self, request):
        received = Received({name.lower(): value for name, value in request.headers.items()}, await request.read())
        is_test = json.loads(received.body) == PING
        (self.tests if is_test else self.events).append(received)
        await asyncio.sleep(self.takes_s)
        status, headers = self.to_tests if is_test else self.to_events
        return web.Response(status=status, headers=headers, text="thanks")


async def ping(drm, id="hook", **options):
    return await drm.webhooks.test(id, "ping", PING, **options)
