"""
Runs a printed callback on PostgreSQL, with two customers, a blocked write and dropped connections.

Django's settings are global, so its callbacks need their own process:
`python -m tests.scenarios.docs.postgres_app URL ID`.
"""

import asyncio
import os
import sys
import time

import psycopg
from aiohttp import web

from pydrm import ResourceManager, Websocket
from pydrm.integrations.postgres import Streams
from tests.handlers.http_server import site
from tests.scenarios.docs.pages import blocks
from tests.scenarios.docs.printed import printed
from tests.support.waiting import PATIENCE_S, poll_interval, until

# More than the four connections of a default pool.
ACME = [f"acme-{number}" for number in range(5)]
BLOCK_ACME = """
create function wait_for_lock() returns trigger language plpgsql as $$
begin
    perform pg_advisory_xact_lock_shared(1) where new.data::text like '%acme%';
    return new;
end $$;
create trigger wait_for_lock before insert on {table} for each row execute function wait_for_lock()
"""


class Admin:
    """A connection of the test itself."""

    def __init__(self, connection):
        self.execute, self.transaction = connection.execute, connection.transaction
        self.pgconn = connection.pgconn

    def column(self, query):
        return [value for (value,) in self.execute(query)]

    def drop_connections(self):
        """Return once the server has closed all other connections to this database."""
        others = "datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()"
        pids = self.column(f"select pid from pg_stat_activity where {others}")
        self.execute("select pg_terminate_backend(pid) from unnest(%s::int[]) as pid", [pids])
        # The server stops listing a process before that has closed its socket, so only the system knows when it has.
        deadline = time.monotonic() + PATIENCE_S
        while pids := [pid for pid in pids if is_running(pid)]:
            assert time.monotonic() < deadline, pids
            time.sleep(0.005)

    async def until(self, query, expected):
        deadline = asyncio.get_running_loop().time() + PATIENCE_S
        while (found := sorted(self.column(query))) != sorted(expected):
            assert asyncio.get_running_loop().time() < deadline, (query, found, expected)
            await asyncio.sleep(poll_interval(0.05))

    async def until_blocked(self, count):
        await self.until("select count(*) from pg_locks where locktype = 'advisory' and not granted", [count])


def is_running(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def node():
    return ResourceManager(cluster="docs", node="a", lease_ttl=60, stall_timeout=60)


def code_with(text):
    [code] = [block.code for block in blocks("python") if text in block.code]
    return code


async def assert_stores_each_message_once(admin, drm, table, **fields):
    sockets, sent = {}, []

    async def accept(request):
        await (socket := web.WebSocketResponse()).prepare(request)
        sockets[request.path.strip("/")] = socket
        await socket.receive()
        return socket

    async def send(feeds, seq):
        for feed in feeds:
            sent.append(f"{feed}:{seq}")
            for _ in range(2):
                await sockets[feed].send_json({"id": sent[-1], "seq": seq})

    stored = f"select data ->> 'id' from {table}"
    admin.execute(BLOCK_ACME.format(table=table))
    async with site() as server, drm:
        server.answer = accept
        fields |= {"url": server.url.replace("http", "ws") + "{id}", "decode": "json"}
        await drm.add(*(Websocket(id, budget=id.partition("-")[0], **fields) for id in [*ACME, "other"]))
        await until(lambda: len(sockets) == len(ACME) + 1)

        admin.execute("select pg_advisory_lock(1)")
        await send(ACME, 1)
        await admin.until_blocked(len(ACME))
        await send(["other"], 1)
        await admin.until(stored, ["other:1"])

        admin.drop_connections()  # during the writes
        admin.execute("select pg_advisory_unlock(1)")
        await admin.until(stored, sent)

        admin.drop_connections()  # in the pool
        await send([*ACME, "other"], 2)
        await admin.until(stored, sent)


def printed_pool(url):
    exec(code_with("database = Database(DATABASE_URL)"), page := {"DATABASE_URL": url})
    return page["database"], page["sql"]


def printed_streams(drm, database):
    """Return the manual's `streams`, and register its hook."""
    lines = [line for line in code_with("Streams(database").splitlines() if line.startswith(("streams", "drm.on_"))]
    exec("\n".join(lines), page := {"drm": drm, "database": database, "Streams": Streams})
    return page["streams"]


def set_up_django(url):
    """Start Django with the printed settings. They only have a pool if "runnode" is on the command line."""
    import django
    from django.conf import settings

    options = psycopg.conninfo.conninfo_to_dict(url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    databases = {"default": database | {"CONN_MAX_AGE": 60}}
    exec(code_with("DATABASES"), {"DATABASES": databases})
    settings.configure(DATABASES=databases)
    django.setup()


def run_with_django(url, id):
    from django.db import models

    set_up_django(url)

    class Order(models.Model):
        id = models.TextField(primary_key=True)
        data = models.JSONField()

        class Meta:
            app_label = "shop"

    drm = node()
    printed(id).register(drm, Order=Order, Review=Order, analyze=lambda data: {"id": data["id"], "data": data})
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("create table shop_order (id text primary key, data jsonb)")
        asyncio.run(assert_stores_each_message_once(Admin(connection), drm, "shop_order", on_message=printed(id).name))


if __name__ == "__main__":
    run_with_django(*sys.argv[1:3])
