"""A node in virtual time whose custom handler passes the messages of a fake SDK to `Hold.deliverer`."""

import asyncio
import contextlib
import functools
import inspect
import threading

from pydrm import Fenced, Resource, ResourceManager
from tests.support.virtual_time import VirtualHost, VirtualTime

CLOSE_S = 4


class App:
    """
    A node with the resource "r", whose handler passes the messages of a fake SDK to the callback "save".

    Attributes:
        act: Called by the callback before it stores a message.
        acknowledged, cancelled: The messages whose call has returned, or has raised CancelledError or Fenced.
    """

    def __init__(self, clock):
        self.clock = clock
        host = VirtualHost(clock, "a")
        self.drm = ResourceManager(cluster="c", node="a", host=host, lease_ttl=30, close_timeout=CLOSE_S)
        self.saved, self.acknowledged, self.cancelled, self.runs, self.tasks = [], [], [], [], []
        self.act = self.on_close = None
        self.is_down, self.takes_s, self.redelivered, self.logouts = False, 0, False, 0
        self.exit = asyncio.Event()

    async def start(self, handler=None, *, callback=None, on_error="retry", batch=None, **options):
        self.drm.on_message("save", on_error=on_error, batch=batch)(callback or self.save)
        if handler != "installed":
            self.drm.handler("sdk", handler or self.handler, **options)
        await self.drm.start()
        await self.drm.add(Resource("r", kind="sdk"))
        await asyncio.sleep(1)

    async def save(self, message):
        if self.takes_s:
            await asyncio.sleep(self.takes_s)
        if self.act is not None and inspect.isawaitable(result := self.act(message)):
            await result
        if self.is_down:
            raise ConnectionError("the database is down")
        self.saved.append(message.data)

    def open(self, hold):
        self.runs.append(hold)
        self.deliver = hold.deliverer("save", redelivered=self.redelivered)
        hold.ready()

    async def handler(self, hold):
        self.open(hold)
        try:
            await self.exit.wait()
            self.exit.clear()
        finally:
            if self.on_close is not None:
                await self.on_close()
            self.logouts += 1

    def blocking_handler(self, hold):
        self.open(hold)
        hold.wait()

    async def receive(self, data):
        """Handle a message as SDKs do: it is acknowledged even after an exception."""
        try:
            with contextlib.suppress(Exception):
                await self.deliver(data)
            self.acknowledged.append(data)
        except asyncio.CancelledError:
            self.cancelled.append(data)
            raise

    async def arrive(self, *messages, wait_s=0.1):
        self.tasks += [asyncio.create_task(self.receive(data)) for data in messages]
        await asyncio.sleep(wait_s)

    async def arrive_in_threads(self, *messages):
        def receive(data):
            try:
                self.deliver(data)
                self.acknowledged.append(data)
            except Fenced:
                self.cancelled.append(data)

        for data in messages:
            threading.Thread(target=receive, args=(data,)).start()
            await asyncio.sleep(0.01)

    async def join_sdk(self):
        await asyncio.wait(self.tasks)

    async def release(self):
        await self.drm.remove("r")
        await asyncio.sleep(CLOSE_S + 1)

    @property
    def row(self):
        return self.drm.resources()[0]

    @property
    def counts(self):
        return {name: count for name, count in self.drm._built_in.counts.lost().items() if count}


def with_app(test):
    """Run the async *test* in virtual time, with an `App` as its first argument."""

    @functools.wraps(test)
    def run(**arguments):
        async def scenario():
            app = App(clock)
            try:
                async with asyncio.timeout(300):
                    await test(app, **arguments)
            finally:
                await app.drm.stop()
            assert app.drm._host.exit_codes == []

        with VirtualTime() as clock:
            clock.run(scenario())

    run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
    return run


def events(caplog):
    return [record.event_name for record in caplog.records if record.levelname in ("WARNING", "ERROR")]
