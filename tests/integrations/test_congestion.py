"""
Seeded mixes of writers share one `Database` with `OAuth`, on a real PostgreSQL.

Each round locks `events`, as a migration does. Meanwhile every account must get a new token, and have it saved.
Afterwards every write must be committed at its first attempt. Between rounds, the server may drop the idle connections.
"""

import asyncio
import contextlib
import random
import time

import psycopg
import pytest

from pydrm import Temporary
from pydrm.integrations._priority import Priority
from pydrm.integrations.oauth import OAuth, PostgresStore
from pydrm.integrations.postgres import Database
from tests.integrations.strict_provider import Provider
from tests.scenarios.docs.grants import TABLE
from tests.scenarios.docs.postgres_app import Admin
from tests.support.seeds import seeds
from tests.support.servers import postgres
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.anyio]

ACCOUNTS = ["ann", "bob", "eve"]
INSERT = "insert into events values (%s)"
EXPIRE = "update grants set expires_at = 0"
WAITING = "select count(*) > 0 from pg_locks where not granted"


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with postgres(tmp_path_factory.mktemp("postgres")) as server:
        yield f"postgresql://postgres@127.0.0.1:{server.port}/postgres"


class App:
    """Its writers add a number to `events`, and its `refresh` may look up a secret first."""

    def __init__(self, database, refresh_queries):
        self.database, self.provider, self.refresh_queries = database, Provider(time.time), refresh_queries
        self.oauth = OAuth(PostgresStore(database.sql), self.refresh)

    async def refresh(self, account, token):
        if self.refresh_queries:
            await self.database.sql("select 'secret'")
        return self.provider.respond(token)

    async def write(self, number):
        await self.database.sql(INSERT, [number])

    async def write_and_query(self, number):
        async with self.database.transaction() as connection:
            await connection.execute(INSERT, [number])
            await self.database.sql("select 1")

    async def write_and_get_token(self, number):
        async with self.database.transaction() as connection:
            await connection.execute(INSERT, [number])
            await self.oauth.token("ann", timeout=PATIENCE_S)

    async def write_in_second_connection(self, number):
        async with self.database.transaction():
            await self.write(number)

    async def write_in_nested_block(self, number):
        async with self.database.transaction():
            await self.write_and_query(number)

    async def write_and_lock_grant(self, number):
        async with self.database.transaction() as connection:
            await connection.execute("select from grants where account = 'busy' for share")
            await connection.execute(INSERT, [number])

    async def write_after_block(self, number):
        async with self.database.transaction():
            task = asyncio.create_task(self.write_and_query(number))
        await task

    def writers(self):
        return [getattr(self, name) for name in vars(App) if name.startswith("write") and name != "writers"]


async def run(url, seed):
    """Return the rules that the first failing round has broken."""
    chance, problems, written = random.Random(seed), set(), 0
    max_size = chance.choice([1, 2, 5])
    with psycopg.connect(url, autocommit=True) as connection:
        admin = Admin(connection)
        admin.execute(f"drop table if exists events, grants; create table events (number int); {TABLE}")
        for account in [*ACCOUNTS, "busy"]:
            admin.execute("insert into grants (account, refresh_token) values (%s, %s)", [account, f"{account}:0"])
        async with Database(url, max_size=max_size) as database:
            app = App(database, refresh_queries=chance.random() < 0.5)
            for _ in range(3):
                admin.execute(EXPIRE)
                writers = chance.choices(chance.sample(app.writers(), 2), k=max_size * chance.randint(1, 3))
                with psycopg.connect(url) as migration:
                    migration.execute("lock table events in share mode")
                    writes = [asyncio.create_task(write(written + place)) for place, write in enumerate(writers)]
                    await asyncio.wait(
                        [waiting := asyncio.create_task(admin.until(WAITING, [True])), *writes],
                        return_when=asyncio.FIRST_COMPLETED,
                    )
                    waiting.cancel()
                    busy = asyncio.create_task(is_served(app, "busy"))  # its row may be locked
                    if chance.random() < 0.7 and not await are_refreshed(app, admin):
                        problems.add("grants")
                if any(isinstance(one, Exception) for one in await asyncio.gather(*writes, return_exceptions=True)):
                    problems.add("writes")
                if not await busy:
                    problems.add("grants")
                written += len(writes)
                if problems:
                    break
                assert admin.column("select number from events order by 1") == list(range(written))
                if chance.random() < 0.5:
                    await drop_idle_connections(database, admin)
            async with app.oauth:  # its exit waits for the refreshes
                pass
    assert not app.provider.revoked
    return problems


async def is_served(app, account):
    with contextlib.suppress(Temporary):
        return app.provider.accepts((await app.oauth.token(account, timeout=PATIENCE_S)).value)


async def are_refreshed(app, admin):
    if not all(await asyncio.gather(*(is_served(app, account) for account in ACCOUNTS))):
        return False
    newest = [f"{account}:{app.provider.numbers[account]}" for account in ACCOUNTS]
    return admin.column("select refresh_token from grants where account <> 'busy' order by account") == newest


async def drop_idle_connections(database, admin):
    stats = (await database._open()).get_stats
    await until(lambda: stats()["pool_available"] == stats()["pool_size"])
    admin.drop_connections()


@pytest.mark.parametrize("seed", seeds(12))
async def test_congestion_stalls_no_write_and_no_grant(url, seed, monkeypatch):
    monkeypatch.setattr(f"{Database.__module__}._POOL", {"timeout": PATIENCE_S})

    assert await run(url, seed) == set()


async def test_pool_without_priorities_stalls_both(url, monkeypatch):
    monkeypatch.setattr(f"{Database.__module__}._POOL", {"timeout": 0.5})
    monkeypatch.setattr(f"{Database.__module__}.current_priority", Priority)
    found, both = set(), {"grants", "writes"}

    for seed in range(100):
        if (found := found | await run(url, seed)) == both:
            break

    assert found == both
