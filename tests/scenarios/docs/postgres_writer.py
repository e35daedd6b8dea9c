"""
Executes each line of its input with a printed pool: `python -m tests.scenarios.docs.postgres_writer sql|runnode URL`.

Statements run concurrently and are retried, as callbacks are with `on_error="retry"`. It prints each error's SQLSTATE
or class. This is a process because Django's settings are global, and because a thread that hangs cannot be ended.
"""

import asyncio
import contextlib
import sys
from functools import partial

from tests.scenarios.docs.postgres_app import printed_pool, set_up_django


def execute_with_django(statement):
    from django.db import connection

    with contextlib.closing(connection), connection.cursor() as cursor:
        cursor.execute(statement)


async def retry(execute, statement):
    while True:
        try:
            return await execute(statement)
        except Exception as error:  # noqa: BLE001 (a callback is retried after any exception)
            name = getattr(error.__cause__ or error, "sqlstate", None) or type(error).__name__
            print(name, flush=True)  # noqa: T201 (the test reads it)
            await asyncio.sleep(0.2)


async def main(recipe, url):
    if recipe == "sql":
        database, execute = printed_pool(url)
        await (await database._open()).wait()
    else:
        set_up_django(url)
        from django.db import connection

        connection.pool.open(wait=True)
        execute = partial(asyncio.to_thread, execute_with_django)
    async with asyncio.TaskGroup() as tasks:
        while statement := await asyncio.to_thread(sys.stdin.readline):
            tasks.create_task(retry(execute, statement))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
