"""
JSON responses of the admin API, and `MANAGER`, the application key under which handlers find the manager.
"""

import asyncio
from collections.abc import AsyncIterator, Callable

import msgspec
from aiohttp import web

from pydrm.admin.requests.manager import Manager
from pydrm.admin.requests.problem import Problem
from pydrm.admin.requests.read_only import visible
from pydrm.system.threads import to_thread

__all__ = ["MANAGER", "answer", "answer_of", "failure"]

ROWS_MAX = 2000

# Larger responses are streamed in chunks. Sending 100,000 resources at once would block the event loop for 25 ms.
PART_BYTES_MAX = 256 * 1024

MANAGER: web.AppKey[Manager] = web.AppKey("manager")

_encoder = msgspec.json.Encoder()


def answer(value: object) -> web.Response:
    return web.Response(body=_encoder.encode(visible(value)), content_type="application/json")


async def answer_of(read: Callable[[], object]) -> web.Response:
    """
    Call *read* in a thread and return its result as a JSON response.

    With 100,000 resources, listing them takes a second, and counting them for the status takes 250 ms.
    """

    def body() -> bytes:
        value = visible(read())
        if not isinstance(value, list):
            return _encoder.encode(value)
        # Encode in chunks, because the encoder holds the GIL.
        parts = [_encoder.encode(value[start : start + ROWS_MAX])[1:-1] for start in range(0, len(value), ROWS_MAX)]
        return b"[" + b",".join(parts) + b"]"

    made = await to_thread(body)
    in_parts = _parts(made) if len(made) > PART_BYTES_MAX else made
    return web.Response(body=in_parts, content_type="application/json")


async def _parts(body: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(body), PART_BYTES_MAX):
        yield body[start : start + PART_BYTES_MAX]
        await asyncio.sleep(0)


def failure(problem: Problem) -> web.Response:
    body = {
        "error": problem.error,
        "reason": problem.reason,
        "resource": problem.resource,
        "field": problem.field,
    }
    return web.Response(status=problem.status, body=_encoder.encode(body), content_type="application/json")
