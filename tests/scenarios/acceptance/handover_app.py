"""
The app of test_handover.py: stores each message in PostgreSQL. It also runs under the last release.

HANDOVER_DATABASE is the database's URL. If the file HANDOVER_CRASH names one of `STEPS`, the first node to reach that
step deletes the file and kills itself.
"""

import asyncio
import json
import os
import signal
from importlib import import_module
from pathlib import Path

import psycopg
from websockets.asyncio.client import connect

from pydrm import ResourceManager
from pydrm.engine import Engine

STEPS = (
    "before HandOverMessages",
    "after HandOverMessages",
    "before Release",
    "before TakeMessages",
    "after TakeMessages",
    "after a call",
)

INSERT = "insert into stored (feed, number, token) values (%s, %s, %s)"


def reach(step: str) -> None:
    path = Path(os.environ["HANDOVER_CRASH"])
    if path.exists() and path.read_text() == step:
        path.unlink()
        os.kill(os.getpid(), signal.SIGKILL)


def watch_proposals() -> None:
    original = Engine.propose

    async def propose(engine, command, *, timeout):
        name = type(command).__name__
        reach(f"before {name}")
        if name == "HandOverMessages":
            os.write(1, b"proposed HandOverMessages\n")
        response = await original(engine, command, timeout=timeout)
        reach(f"after {name}")
        return response

    Engine.propose = propose


class Database:
    """One connection, which is replaced once it is broken."""

    def __init__(self) -> None:
        self._connection: psycopg.Connection | None = None

    def insert(self, messages) -> None:
        connection = self._connection
        if connection is None or connection.closed:
            connection = self._connection = psycopg.connect(os.environ["HANDOVER_DATABASE"], autocommit=True)
        connection.cursor().executemany(INSERT, [(one.resource.id, one.data["n"], one.token) for one in messages])
        reach("after a call")


def set_up(drm: ResourceManager) -> None:
    watch_proposals()
    # Beside other tests, a commit can take longer than a handover may.
    if os.environ["HANDOVER_IS_PATIENT"]:
        vars(import_module("pydrm.agent.handles.handover")).update(HANDOVER_S=30.0, _LATE_HANDOVER_S=30.0)
        vars(import_module("pydrm.agent.message_handover.outbox")).update(_TIMEOUT_S=30.0)
    database = Database()

    @drm.on_message
    async def single(message) -> None:
        await asyncio.to_thread(database.insert, [message])

    @drm.on_message(batch=16)
    async def batch(messages) -> None:
        await asyncio.to_thread(database.insert, messages)

    @drm.on_message
    def plain(message) -> None:
        database.insert([message])

    @drm.handler("sdk", on_unfenced="token")
    async def sdk(hold) -> None:
        deliver = hold.deliverer("single")
        async with connect(hold.resource["url"], proxy=None) as connection:
            hold.ready()
            async for text in connection:
                await deliver(json.loads(text))
