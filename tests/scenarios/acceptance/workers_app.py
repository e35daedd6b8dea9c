"""
What test_workers.py runs: a web app whose workers do what the test asks of each one.

Each worker listens at WORKERS/PID, a Unix socket, for a line of JSON with a method of `ResourceManager` and its
arguments, and answers the result. FastAPI, which test_web.py has, is a Starlette that takes longer to import.
"""

import asyncio
import contextlib
import inspect
import json
import os
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest import mock

from starlette.applications import Starlette

from pydrm import Hold, Resource, ResourceManager, Unavailable
from pydrm.manager import dispatch

drm = ResourceManager.load(cluster="orders", node="a", close_timeout=0.5)

# The numbers of the entries of the history that this worker was told, for the test that calls `watched`.
watched: list[int] = []

# Counts the sleeps of queries.
dispatch.time = mock.Mock(wraps=time)


@drm.handler("noted")
async def noted(hold: Hold) -> None:
    """Create the file `closed` when the resource is closed gracefully."""
    hold.ready()
    try:
        await asyncio.Event().wait()
    finally:
        os.close(os.open(hold.resource["closed"], os.O_CREAT))


async def watch() -> None:
    async for entry in drm.watch(after=0):
        watched.append(entry["number"])


async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    asked = await reader.readline()
    if not asked:  # the test wanted to know whether this worker lives
        writer.close()
        return
    name, arguments = json.loads(asked)
    dispatch.time.reset_mock()
    try:
        if name == "add":
            arguments = map(Resource.from_dict, arguments)
        result: Any = watched if name == "watched" else getattr(drm, name)(*arguments)
        result = await result if inspect.isawaitable(result) else result
        said = {"result": result}
    except Exception as error:  # noqa: BLE001 (the test sees it)
        said = {"error": repr(error), "is_unavailable": isinstance(error, Unavailable)}
        said["waits"] = dispatch.time.sleep.call_count
    writer.write(json.dumps(said, default=str).encode())
    writer.close()


@contextlib.asynccontextmanager
async def lifespan(app: Starlette) -> AsyncIterator[None]:
    path = Path(os.environ["WORKERS"]) / str(os.getpid())
    async with drm.lifespan(app), await asyncio.start_unix_server(answer, path):
        watching = asyncio.create_task(watch())
        yield
        # Like a request that outlasts the signal.
        while path.with_suffix(".busy").exists():
            await asyncio.sleep(0.02)
        watching.cancel()


app = Starlette(lifespan=lifespan)
app.mount("/drm", drm.probes())
