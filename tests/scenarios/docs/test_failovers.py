"""
The printed pools write again after a failover of a real PostgreSQL. Each test waits for their timeouts, about 20 s.

With the defaults of psycopg, each test would take over two minutes, which is more than `PATIENCE_S`.
"""

import asyncio
import contextlib
import ctypes
import itertools
import socket
import struct
import subprocess
import sys

import psycopg
import pytest

from tests.scenarios.docs.pages import ROOT
from tests.scenarios.docs.postgres_app import Admin
from tests.support.servers import postgres
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.parametrize("recipe", ["sql", "runnode"], ids=["sql", "django"])

READ_ONLY = b"25006\n"  # the SQLSTATE
SO_ATTACH_FILTER = 26
DROP_EVERY_PACKET = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))  # BPF for "return 0"


class Address:
    """
    The database's host name or load balancer.

    Attributes:
        target: The server that new connections reach. While it is None, they get no response.
        unanswered: For each such connection, a future that is done when the client gives up.
    """

    def __init__(self, target):
        self.target = target
        self.unanswered = []
        self._links = {}
        self._writers = []

    @contextlib.asynccontextmanager
    async def serving(self):
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        try:
            yield url_of(server.sockets[0].getsockname()[1])
        finally:
            server.close()
            for writer in self._writers:
                writer.transport.abort()

    def vanish(self):
        """Ignore the packets of all open connections, even keepalives, as a host without power does."""
        program = struct.pack("HP", 1, ctypes.addressof(DROP_EVERY_PACKET))
        self.target, links, self._links = None, self._links, {}
        for client, server in links.items():
            client.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
            server.transport.abort()

    async def _accept(self, from_client, client):
        self._writers.append(client)
        if self.target is None:
            self.unanswered.append(waiting := asyncio.ensure_future(from_client.read()))
            await asyncio.wait([waiting])
            return
        from_server, server = await asyncio.open_connection("127.0.0.1", self.target.port)
        self._writers.append(server)
        self._links[client] = server

        async def copy(reader, writer):
            with contextlib.suppress(OSError):
                while data := await reader.read(65536):
                    writer.write(data)
            if self._links.pop(client, None):
                client.close()
                server.close()

        await asyncio.gather(copy(from_client, server), copy(from_server, client))


def url_of(port):
    return f"postgresql://postgres@127.0.0.1:{port}/postgres"


@contextlib.contextmanager
def admin_of(server):
    with psycopg.connect(url_of(server.port), autocommit=True) as connection:
        yield Admin(connection)


@contextlib.asynccontextmanager
async def writer_at(address, recipe):
    async with address.serving() as url:
        command = [sys.executable, "-m", "tests.scenarios.docs.postgres_writer", recipe, url]
        writer = await asyncio.create_subprocess_exec(*command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        try:
            yield writer
        finally:
            with contextlib.suppress(ProcessLookupError):
                writer.kill()
            await writer.communicate()


def insert(writer, number, after="true"):
    writer.stdin.write(f"insert into orders select {number} from (select {after}) _ on conflict do nothing\n".encode())


@pytest.fixture
def primary(tmp_path):
    with postgres(tmp_path) as server:
        with admin_of(server) as admin:
            admin.execute("create table orders (number int primary key)")
        yield server


def test_pool_leaves_a_former_primary(tmp_path, primary, recipe):
    """The former primary is a standby now, and the address still leads to it when the pool connects."""
    clients = "select pid from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()"

    async def scenario(address, admin, standby_admin):
        async with writer_at(address, recipe) as writer, asyncio.timeout(PATIENCE_S):
            insert(writer, 0)
            assert await writer.stdout.readline() == READ_ONLY

            address.target = primary

            # The pool only replaces a connection that is used.
            for number in itertools.count(1):
                await admin.until("select count(*) from orders", [number])
                if not standby_admin.column(clients):
                    break
                insert(writer, number)

    with postgres(tmp_path, standby_of=primary) as standby, admin_of(primary) as admin, admin_of(standby) as another:
        asyncio.run(scenario(Address(standby), admin, another))


@pytest.mark.linux
def test_pool_gives_up_on_a_vanished_host(primary, recipe):
    """Each wait has its own setting: for a statement's result, for an acknowledgement, and for a new connection."""

    async def scenario(address, admin):
        async with writer_at(address, recipe) as writer, asyncio.timeout(PATIENCE_S):
            admin.execute("select pg_advisory_lock(1)")
            insert(writer, 1, after="pg_advisory_xact_lock_shared(1)")
            await admin.until_blocked(1)

            address.vanish()
            # The server must not complete the first insert by itself.
            admin.drop_connections()
            admin.execute("select pg_advisory_unlock(1)")
            insert(writer, 2)
            await until(lambda: address.unanswered)
            address.target = primary

            await admin.until("select number from orders", [1, 2])
            await until(lambda: all(waiting.done() for waiting in address.unanswered))

            # The timeout of `sql` comes later, and discards only one dead connection each time.
            writer.kill()
            errors = (await writer.stdout.read()).split()
            assert b"OperationalError" in errors and b"TimeoutError" not in errors

    with admin_of(primary) as admin:
        asyncio.run(scenario(Address(primary), admin))
