"""A server of numbered events, one every 5 ms, that resumes after Last-Event-ID. Usage: event_server.py PORT"""

import asyncio
import itertools
import json
import sys
from collections.abc import AsyncIterator

import uvicorn
from sse_starlette import EventSourceResponse
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.routing import Route


async def events(request: Request) -> EventSourceResponse:
    async def numbers() -> AsyncIterator[dict[str, str]]:
        for number in itertools.count(int(request.headers.get("Last-Event-ID", 0)) + 1):
            yield {"id": str(number), "data": json.dumps({"n": number}, indent=1)}
            await asyncio.sleep(0.005)

    return EventSourceResponse(numbers(), ping=1)


if __name__ == "__main__":
    uvicorn.run(Starlette(routes=[Route("/", events)]), port=int(sys.argv[1]), log_level="warning")
