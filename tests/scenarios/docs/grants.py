"""The table of docs/expiring-credentials.md, for tests that need no PostgreSQL."""

import contextlib
import sqlite3
from types import SimpleNamespace
from unittest.mock import patch

from tests.scenarios.docs.pages import blocks

[TABLE] = [block.code for block in blocks("sql") if block.page == "docs/expiring-credentials.md"]
DIALECT = {
    "%s": "?",
    "'epoch'": "0",
    "(extract(epoch from locked_until) * 1e6)::int8": "cast(locked_until as integer)",
    "to_timestamp(? / 1e6)": "?",
}


@contextlib.contextmanager
def use_clock(now):
    """Let `OAuth` get the time from *now*."""
    with contextlib.ExitStack() as stack:
        for module in ("tokens", "refresher", "refresh"):
            stack.enter_context(patch(f"pydrm.integrations.oauth.{module}.time", SimpleNamespace(time=now)))
        yield


def grants_in_memory(**refresh_tokens):
    """Return a `sql` function for a database with these accounts."""
    content = None

    def execute(statement, values=()):
        nonlocal content
        for theirs, ours in DIALECT.items():
            statement = statement.replace(theirs, ours)
        with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
            if content:
                database.deserialize(content)
            rows = database.execute(statement, values).fetchall()
            content = database.serialize()
        return rows

    async def sql(statement, values=()):
        return execute(statement, values)

    execute(TABLE)
    for row in refresh_tokens.items():
        execute("insert into grants (account, refresh_token) values (%s, %s)", row)
    return sql
