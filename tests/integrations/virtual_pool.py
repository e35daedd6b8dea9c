"""
Runs a seeded mix of queries through `Database` and psycopg's real pool, in virtual time, with fake connections.

`Watched` sees only the calls of `Slots.take` and `Slots.release`, so it can judge any rule for the order.
"""

import asyncio
import contextlib
import contextvars
import random
from collections import Counter
from types import SimpleNamespace
from unittest import mock

import attrs
import psycopg
from psycopg.pq import TransactionStatus
from psycopg_pool import PoolTimeout

from pydrm.integrations._priority import Level, Priority, prioritized
from pydrm.integrations.postgres import Database
from pydrm.integrations.postgres.slots import SHARED, Slots
from tests.agent.agent_cluster import VirtualLoop

# How many connections each one uses at a time.
WORKERS = {"plain": 1, "block": 1, "block_with_queries": 2, "block_with_tokens": 2, "job": 1, "load": 1, "refresh": 1}


@attrs.frozen
class Mix:
    max_size: int
    workers: tuple[str, ...]  # methods of `App`, each of which is repeated without a pause
    long_blocks: int = 0  # they keep their connections throughout
    inner_queries: int = 1  # of a block, one after the other
    query_s: float = 0.05
    login_s: float = 0.05
    iteration_s: float = 0  # of the event loop
    connections_max: int = 100  # of the server
    seed: int = 0

    @classmethod
    def from_seed(cls, seed):
        """Return a mix whose workers just fill the pool."""
        chance = random.Random(seed)
        max_size = chance.choice([1, 2, 3, 4, 5, 8, 20])
        long_blocks = chance.choice([0, chance.randrange(max_size)])
        names, workers, free = chance.sample(list(WORKERS), chance.randint(1, 4)), [], max_size - long_blocks
        while free > 0:
            workers.append(chance.choice(names))
            free -= WORKERS[workers[-1]]
        if free < 0 and len(workers) > 1:
            workers[-1] = "plain"
        return cls(
            max_size,
            workers=tuple(workers),
            long_blocks=long_blocks,
            inner_queries=chance.choice([1, 2, 5, 15]),
            query_s=chance.choice([0.01, 0.07, 0.2]),
            login_s=chance.choice([0.01, 0.2]),
            iteration_s=chance.choice([0, 0, 0.02, 0.2]),
            seed=seed,
        )

    @property
    def has_blocks_with_queries(self):
        return any(WORKERS[name] > 1 for name in self.workers)


@attrs.define
class Record:
    finished: int = 0  # queries that returned their rows
    timeouts: int = 0
    blocks_with_queries: int = 0  # open at the moment, apart from the job's
    most_passed_over: Counter = attrs.Factory(Counter)  # by priority: shared slots in a row that went to others
    idle_beside: set = attrs.Factory(set)  # the priorities that waited although a slot was free for them


def run(mix, *, load=1, slots_class=Slots):
    """Run *load* times the workers of *mix*, and return the record. Queries are counted once the queues have formed."""
    record = Record()
    with asyncio.Runner(loop_factory=lambda: _BusyLoop(mix.iteration_s)) as runner, contextlib.ExitStack() as patches:
        chance, now = random.Random(mix.seed), runner.get_loop().time
        for target, value in {
            f"{Database.__module__}._Connection": _connection_class(mix, chance),
            f"{Database.__module__}.Slots": lambda shared: Watched(slots_class(shared), shared, record),
            "psycopg_pool.base.monotonic": now,
            "psycopg_pool.base.random": chance.random,
            "psycopg_pool.pool_async.monotonic": now,
            "psycopg_pool.sched_async.monotonic": now,
        }.items():
            patches.enter_context(mock.patch(target, value))
        runner.run(App(mix, chance, record).run(load))
    return record


class App:
    def __init__(self, mix, chance, record):
        self._mix, self._chance, self._record = mix, chance, record
        self._database = Database("", max_size=mix.max_size)
        self._in_long_block = contextvars.Context()

    async def run(self, load):
        mix = self._mix
        query_s = mix.query_s + 4 * mix.iteration_s
        async with self._database, asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._repeat(self.long_block)) for _ in range(mix.long_blocks)]
            await asyncio.sleep(mix.max_size * (mix.login_s + 4 * mix.iteration_s))
            for name in mix.workers * load:
                context = self._in_long_block.copy() if name == "job" else None
                tasks.append(group.create_task(self._repeat(getattr(self, name)), context=context))
            await asyncio.sleep(30 * query_s + mix.max_size * mix.login_s)
            if mix.has_blocks_with_queries:
                # The first blocks may have filled the pool, and then their queries all share a spare connection.
                await asyncio.sleep(mix.max_size * mix.inner_queries * query_s)
            self._record.finished = 0
            await asyncio.sleep(60 * query_s)
            finished = self._record.finished
            for task in tasks:
                task.cancel()
        self._record.finished = finished

    async def _repeat(self, work):
        while True:
            try:
                await work()
            except PoolTimeout:
                self._record.timeouts += 1
                await asyncio.sleep(self._chance.random())

    async def plain(self):
        await self._database.sql("query", timeout=None)
        self._record.finished += 1

    async def long_block(self):
        async with self._database.transaction(timeout=None):
            self._in_long_block = contextvars.copy_context()
            await asyncio.Event().wait()

    async def block(self):
        async with self._database.transaction(timeout=None) as connection:
            await connection.execute("query")
        self._record.finished += 1

    async def block_with_queries(self, query=None):
        async with self._database.transaction(timeout=None):
            self._record.blocks_with_queries += 1
            try:
                for _ in range(self._mix.inner_queries):
                    await (query or self.plain)()
            finally:
                self._record.blocks_with_queries -= 1

    async def block_with_tokens(self):
        await self.block_with_queries(self.load)

    async def job(self):
        """One of the tasks inside a long block. If the mix has none, the block is that of another `Database`."""
        with prioritized(Level.APP, depth=1):
            await self.plain()

    async def load(self):
        with prioritized(Level.LOAD):
            await self.plain()

    async def refresh(self):
        """The queries of `OAuth`, with one of the app's `refresh` function in the middle."""
        load, lock, save = Priority(Level.LOAD), Priority(Level.LOCK), Priority(Level.SAVE)
        for priority in [load, lock, lock, Priority(Level.LOAD, depth=1), save, save]:
            with prioritized(*priority):
                await self.plain()


class Watched:
    """Stands in for *slots*, and records who had to wait."""

    def __init__(self, slots, shared, record):
        self._slots, self._shared, self._record = slots, shared, record
        self._waiting, self._taken, self._passed_over = Counter(), Counter(), Counter()
        self._changes = 0

    @property
    def needed(self):
        return self._slots.needed

    async def take(self, priority, *arguments):
        self._waiting[priority] += 1
        self._check_soon()
        try:
            slot = await self._slots.take(priority, *arguments)
        finally:
            self._waiting[priority] -= 1
            self._check_soon()
            if not self._waiting[priority]:
                self._passed_over[priority] = 0
        self._taken[slot.group] += 1
        self._passed_over[priority] = 0
        if slot.group == SHARED and priority.level != Level.SAVE:
            passed_over = (+self._waiting).keys() - {priority}
            if self._record.blocks_with_queries > 1:
                passed_over.discard(Priority())  # a new block may have to wait until one of these has ended
            self._passed_over.update(passed_over)
            self._record.most_passed_over |= self._passed_over
        return slot

    def release(self, slot):
        self._taken[slot.group] -= 1
        self._slots.release(slot)
        self._check_soon()

    def _check_soon(self):
        """A caller that has got a slot returns before this check, and so postpones it."""
        self._changes += 1
        asyncio.get_running_loop().call_soon(self._check_idle, self._changes)

    def _check_idle(self, changes):
        if changes == self._changes:
            self._record.idle_beside.update(filter(self._has_free_slot, +self._waiting))

    def _has_free_slot(self, priority):
        spares = {Priority(min(priority.level, Level.LOAD), priority.depth)} - {SHARED}
        if priority.level == Level.SAVE:
            spares.add(priority)
        return self._taken[SHARED] < self._shared or any(not self._taken[spare] for spare in spares)


class _BusyLoop(VirtualLoop):
    def __init__(self, iteration_s):
        super().__init__()
        self._iteration_s = iteration_s

    def _run_once(self):
        self._now_s += self._iteration_s
        super()._run_once()


def _connection_class(mix, chance):
    connections = set()

    class Connection:
        broken = closed = False

        def __init__(self):
            self.pgconn = SimpleNamespace(transaction_status=TransactionStatus.IDLE, consume_input=lambda: None)

        @classmethod
        async def connect(cls, conninfo, **options):
            await asyncio.sleep(mix.login_s)
            if len(connections) == mix.connections_max:
                raise psycopg.OperationalError("too many clients")
            connections.add(connection := cls())
            return connection

        async def execute(self, statement, values=None):
            if statement == "query":
                await asyncio.sleep(mix.query_s * chance.uniform(0.8, 1.2))
            return SimpleNamespace(rownumber=None)

        @contextlib.asynccontextmanager
        async def transaction(self):
            self.pgconn.transaction_status = TransactionStatus.INTRANS
            try:
                yield
            finally:
                if not self.closed:
                    self.pgconn.transaction_status = TransactionStatus.IDLE

        async def commit(self):
            pass

        async def close(self):
            connections.discard(self)
            self.closed, self.pgconn.transaction_status = True, TransactionStatus.UNKNOWN

    return Connection
