"""The poller meets random listeners, failed polls, moves and crashes. It is judged by Telegram's record."""

import asyncio
import contextlib
import random
import re
from collections import Counter
from types import SimpleNamespace

import pytest

from pydrm import Fenced, Temporary
from pydrm.integrations._outages import failed
from pydrm.integrations._telegram_updates import STRAGGLERS_MAX, Poller
from tests.virtual_time import run_with_virtual_clock


class World:
    """Telegram's queue, the cluster's checkpoint, and what became of each update."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.sent, self.confirmed, self.saved = 0, 0, None
        self.handled, self.reported = Counter(), set()
        self.hanging_share = self.failing_share = 0

    async def fetch(self, offset, timeout):
        await self._travel()
        self.confirmed = max(self.confirmed, (offset or 1) - 1)
        if timeout and self.confirmed == self.sent:
            await asyncio.sleep(1)
        ids = range(self.confirmed + 1, self.sent + 1)[: self.random.choice([1, 63, 100, 100, 100])]
        await self._travel()
        return [SimpleNamespace(update_id=id) for id in ids]

    async def handle(self, update):
        hangs = self.random.random() < self.hanging_share
        await asyncio.sleep(self.random.choice([20, 3600] if hangs else [0, 0.01, 0.3]))
        if self.random.random() < self.failing_share / 100:
            raise Temporary("the storage is down")
        self.handled[update.update_id] += 1

    async def _travel(self):
        await asyncio.sleep(self.random.random() / 10)
        if self.random.random() < self.failing_share:
            raise failed("Telegram", "502")


class Holder:
    """A hold. After a crash, it reports nothing, and the checkpoints that it hasn't awaited are gone."""

    resource, node = SimpleNamespace(id="bot"), "a"

    def __init__(self, world, concurrency):
        self.world, self.valid, self.last_checkpoint, self.finish = world, True, world.saved, None
        self.task = asyncio.create_task(Poller(self, 1, world.fetch, world.handle, concurrency).run())

    def ready(self, *arguments, **options):
        pass

    retrying = note_message = ready

    def before_close(self, function):
        self.finish = function

    def note_checkpoint(self, value):
        self.last_checkpoint = value

    async def checkpoint(self, value):
        self.note_checkpoint(value)
        await asyncio.sleep(self.world.random.random() * 2)
        self.world.saved = self.last_checkpoint

    def note_loss(self, detail, count):
        ids = set(map(int, re.findall(r"\d+", detail)))
        assert len(ids) == count <= STRAGGLERS_MAX
        if self.valid:
            self.world.reported |= ids

    async def end(self, crashes):
        self.valid = not crashes
        if not crashes:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.finish(), 1.8)
        self.task.cancel()
        with contextlib.suppress(asyncio.CancelledError, Temporary, Fenced):
            await self.task
        if not crashes:
            self.world.saved = self.last_checkpoint


def simulate(seed, crash_share):
    world = World(seed)
    choice = world.random.choice

    async def scenario(*_):
        for _ in range(8):
            world.hanging_share, world.failing_share = choice([0, 0.01, 0.02, 0.2, 1]), choice([0, 0, 0.1])
            holder = Holder(world, choice([1, 8, 1000, 1000]))
            for _ in range(world.random.randrange(1, 40)):
                world.sent += choice([0, 1, 5, 20])
                await asyncio.sleep(0.5)
            await holder.end(crashes=world.random.random() < crash_share)
        world.hanging_share = world.failing_share = 0
        holder = Holder(world, 1000)
        await asyncio.sleep(60)
        await holder.end(crashes=False)

    run_with_virtual_clock(scenario)
    assert world.confirmed == world.sent, f"seed {seed}"
    return world, set(range(1, world.sent + 1)) - set(world.handled)


@pytest.mark.slow
@pytest.mark.parametrize("crash_share", [0, 0.6], ids=["moves", "crashes"])
def test_each_update_is_handled_or_reported_as_lost(crash_share):
    losses = 0
    for seed in range(15):
        world, lost = simulate(seed, crash_share)

        assert lost <= world.reported, f"seed {seed}"
        assert crash_share or set(world.handled.values()) == {1}, f"seed {seed}"
        losses += len(lost)
    assert losses, "no listener was confirmed early"


@pytest.mark.skipif(not hasattr(asyncio, "eager_task_factory"), reason="needs Python 3.12")
def test_listener_that_never_waits_is_called_once_with_an_eager_task_factory(monkeypatch):
    monkeypatch.setattr("pydrm.integrations._telegram_updates.is_in_handler_task", lambda: True)
    world = World(0)

    async def handle(update):
        world.handled[update.update_id] += 1

    async def scenario(*_):
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        world.sent, world.handle = 3, handle
        holder = Holder(world, 1000)
        await asyncio.sleep(10)
        await holder.end(crashes=False)

    run_with_virtual_clock(scenario)

    assert (world.confirmed, world.handled) == (3, {1: 1, 2: 1, 3: 1})
