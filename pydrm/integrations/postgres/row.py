"""
`Row`: the SQL that reads, locks and advances one stream's row, and that takes it away from a frozen writer.

A frozen process keeps its locks, and the server's idle timeout doesn't apply during a COPY or an `executemany`. So a
writer that finds the row locked ends the session that has it. A pool such as PgBouncer gives a session to another
client as soon as its transaction is over, so the transaction must not end between choosing the session and the signal:

- Once a writer has the row, it marks its transaction with the stream and its token, in a local `application_name`.
- The *gate* is an advisory lock. A marked writer takes it in shared mode, and has lost the mark, before it leaves its
  transaction. If it can't, it disconnects, and PgBouncer closes a session whose client has left in a transaction.
- Marks are read, and the signal is sent, while the gate is held exclusively.

So a marked session either still belongs to its writer when the signal arrives, or has exited. That leaves the race of
every `pg_terminate_backend`: the operating system would have to reuse the process id within that one statement. A pool
that rolls back and reuses the session of a disconnected client would also have to do so within that statement.

The gate is taken and released within one request, so a client that freezes never has it.
"""

import hashlib
from contextlib import suppress
from typing import Any, NamedTuple

import psycopg
from psycopg import AsyncConnection
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row
from psycopg.sql import Literal

from pydrm import Hold, get_logger, log_context

_log = get_logger(__package__)

_READ = "select position, fence from {table} where id = %(id)s"
# `application_name` has room for 63 characters.
_MARK = "set_config('application_name', 'pydrm ' || {oid} || ' ' || %(stream)s || ' ' || %(token)s, true)"
_ADD = f"""
insert into {{table}} (id, position, fence) values (%(id)s, %(first)s::bigint - 1, 0) on conflict do nothing
returning position, fence, {_MARK}
"""
_ADVANCE = f"""
with stored as (
    {_READ} for no key update {{wait}}
), advanced as (
    update {{table}} set position = greatest(stored.position, %(last)s), fence = %(token)s from stored where id = %(id)s
)
select position, fence, {_MARK} from stored
"""
# The table's lock can't outlast a transaction, whatever a pool does with `application_name`.
_END_WRITER = """
savepoint pydrm;
select pg_advisory_xact_lock({gate});
select pg_terminate_backend(pid) from pg_stat_activity
where datname = current_database() and usename = session_user
and substring(application_name from '^pydrm ' || {oid} || ' {stream} ([0-9]+)$')::numeric <= {token}
and pid in (select pid from pg_locks where relation = {oid} and mode = 'RowExclusiveLock');
rollback to pydrm; release pydrm
"""
_GATE = "select pg_advisory_xact_lock_shared({gate}); set local application_name to default"
# These leave an empty transaction, for psycopg's block to end.
_COMMIT = f"{_GATE}; commit and chain"
_ROLL_BACK = f"rollback and chain; {_GATE}; rollback and chain"


class Stored(NamedTuple):
    position: int
    fence: int


class Table:
    """
    The table of positions.

    Attributes:
        has_warned: Whether it was logged that the database doesn't allow ending a session.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.oid = f"{Literal(self.name).as_string()}::regclass::oid"
        self.has_warned = False


class Row:
    """The row of *hold*'s stream, within one transaction of *connection*."""

    def __init__(self, connection: AsyncConnection[Any], table: Table, hold: Hold) -> None:
        self._connection, self._table = connection, table
        self._id, self._token = hold.resource.id, hold.token
        digest = hashlib.sha256(self._id.encode()).digest()
        self._stream, self._gate = digest[:12].hex(), int.from_bytes(digest[-8:]) // 2
        self._may_be_marked = False

    async def read(self) -> Stored | None:
        """Return the row without locking it, or None if there is none."""
        return await self._fetch(_READ)

    async def advance(self, first: int, last: int, *, may_add: bool) -> Stored | None:
        """
        Lock the row, raise it to *last* and the hold's token, and return what it had. Then `commit` or `roll_back`.

        If there is no row, it starts just below *first* if *may_add*. Otherwise the result is None.
        """
        self._may_be_marked = True
        if (stored := await self._fetch(_ADVANCE, wait="skip locked", last=last)) is not None:
            return stored
        await self._end_writer()
        if may_add:
            await self._fetch(_ADD, first=first)
        return await self._fetch(_ADVANCE, last=last)

    async def commit(self) -> None:
        """Commit through the gate. Without a mark, that is left to the enclosing block."""
        if self._may_be_marked:
            await self._connection.execute(_COMMIT.format(gate=self._gate))

    async def roll_back(self, error: BaseException) -> None:
        """Roll back through the gate after *error*, or else disconnect. A cancellation doesn't wait for the server."""
        if not self._may_be_marked or self._connection.pgconn.transaction_status == TransactionStatus.IDLE:
            return
        try:
            if isinstance(error, Exception):
                with suppress(psycopg.Error):
                    await self._connection.execute(_ROLL_BACK.format(gate=self._gate))
                    self._may_be_marked = False
        finally:
            if self._may_be_marked and not self._connection.closed:
                await self._connection.close()

    async def _end_writer(self) -> None:
        """End the session that has the row, unless its token is higher. One with this token has been abandoned."""
        statement = _END_WRITER.format(gate=self._gate, oid=self._table.oid, stream=self._stream, token=self._token)
        try:
            cursor = await self._connection.execute(statement)
        except (psycopg.ProgrammingError, psycopg.NotSupportedError) as error:
            await self._connection.execute("rollback to pydrm; release pydrm")
            if not self._table.has_warned:
                self._table.has_warned = True
                text = "the database doesn't allow ending a session, so a frozen holder can delay the next one: %s"
                _log.warning(text, error, extra={"event_name": "postgres.cannot_end_session", **log_context()})
            return
        if (await cursor.set_result(2)).rowcount > 0:
            text = "ended the database session of a former writer, which still had the stream's row"
            _log.warning(text, extra={"event_name": "postgres.session_ended", **log_context()})

    async def _fetch(self, statement: str, *, wait: str = "", **values: int) -> Stored | None:
        table, oid = (text.replace("%", "%%") for text in (self._table.name, self._table.oid))
        cursor = self._connection.cursor(row_factory=tuple_row)  # `configure` may have set another
        await cursor.execute(
            statement.format(table=table, oid=oid, wait=wait),
            {"id": self._id, "stream": self._stream, "token": self._token, **values},
        )
        row = await cursor.fetchone()
        return None if row is None else Stored(int(row[0]), int(row[1]))
