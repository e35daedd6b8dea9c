"""The table of docs/expiring-credentials.md, for tests that need no PostgreSQL."""

import contextlib
import sqlite3
import time

from tests.docs.pages import blocks

[TABLE] = [block.code for block in blocks("sql") if block.page == "docs/expiring-credentials.md"]
DIALECT = {"%s": "?", "interval '1 minute'": "60", "= default": "= 0", "'epoch'": "0"}


def grants_in_memory(now=time.time, **refresh_tokens):
    """Return a `sql` function for a database with these accounts, and the clock *now*."""
    content = None

    def execute(statement, values=()):
        nonlocal content
        for theirs, ours in DIALECT.items():
            statement = statement.replace(theirs, ours)
        with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
            if content:
                database.deserialize(content)
            database.create_function("now", 0, now)
            rows = database.execute(statement, values).fetchall()
            content = database.serialize()
        return rows

    async def sql(statement, values=()):
        return execute(statement, values)

    execute(TABLE)
    for row in refresh_tokens.items():
        execute("insert into grants (account, refresh_token) values (%s, %s)", row)
    return sql
