"""A node whose callbacks block. They move the virtual clock instead of computing, so all counts are exact."""

import asyncio
import contextlib

from aiohttp import web

from pydrm import Websocket
from tests.handlers.delivery.feed import Feed

BLOCK_S = 0.011
# Two callbacks use up a turn. A task that sleeps needs two iterations to wake, so it may wait for three turns.
CALLS_MAX = 6


class BusyNode(Feed):
    """
    A `Feed` whose node also has *neighbours*: websockets whose callback blocks.

    Attributes:
        blocks: The resource of each call that has blocked.
        intercept: The function of the hook "intercept".
        neighbour: The neighbours' callback awaits it.
    """

    def __init__(self, cluster, kind="websocket"):
        super().__init__(cluster, kind)
        self.blocks, self.neighbours = [], {}
        self.work, self.neighbour, self.intercept = self.do_nothing, self.block, lambda data: None

    async def add_neighbours(self, count, callback="neighbour"):
        async def serve(request):
            await (socket := web.WebSocketResponse()).prepare(request)
            self.neighbours[request.path[1:]] = socket
            async for _ in socket:
                pass
            return socket

        url = f"ws://{await self.cluster.serve_http(serve)}"
        await self.drm.add([Websocket(f"n{n}", url=f"{url}/n{n}", on_message=callback) for n in range(count)])
        await asyncio.sleep(2)
        assert len(self.neighbours) == count

    async def send_backlogs(self, length):
        for socket in self.neighbours.values():
            for number in range(length):
                await socket.send_str(str(number))

    async def do_nothing(self, message):
        pass

    async def block(self, message):
        self.block_for(message.resource.id)

    def block_for(self, id):
        self.blocks.append(id)
        self.cluster.clock.advance(BLOCK_S)

    async def until_awaiting_turn(self):
        async with asyncio.timeout(5):
            while not self.handle.context.calls.awaits_turn:
                await asyncio.sleep(0)

    @contextlib.asynccontextmanager
    async def app_is_responsive(self):
        """Check how many calls block between two steps of a task of the app."""
        counts = [len(self.blocks)]

        async def watch():
            while True:
                await asyncio.sleep(0.005)
                counts.append(len(self.blocks))

        watching = asyncio.create_task(watch())
        yield
        watching.cancel()
        assert counts[-1] == len(self.blocks) > counts[0]
        assert max(map(int.__sub__, counts[1:], counts, strict=False)) <= CALLS_MAX

    @property
    def lost(self):
        return sum(self.drm._built_in.counts.lost().values())

    def _register(self, drm):
        super()._register(drm)

        @drm.on_message
        async def neighbour(message):
            await self.neighbour(message)

        drm.on_message("retried neighbour", on_error="retry")(neighbour)

        @drm.on_connect
        async def intercept(connect):
            connect.intercept(lambda data: self.intercept(data))
