"""
What the nodes of test_web.py run: a FastAPI app with a node, in a server.

    python tests/scenarios/acceptance/web_app.py SERVER [OPTION...] run CONFIG

SERVER is uvicorn, gunicorn or aiohttp. `NodeProcess` appends the last two arguments.
"""

import asyncio
import os
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path

from pydrm import ResourceManager

CONFIG = "WEB_APP_CONFIG"
ROOT = Path(__file__).parents[3]


async def ticks() -> AsyncIterator[str]:
    """The events of a page that is open in a browser, each with its time."""
    while True:
        yield f"data: {time.monotonic()}\n\n"
        await asyncio.sleep(0.1)


if CONFIG in os.environ:
    drm = ResourceManager.load(os.environ[CONFIG])

    if os.environ["WEB_APP_SERVER"] == "aiohttp":
        from aiohttp import web

        async def stream(request: web.Request) -> web.StreamResponse:
            response = web.StreamResponse()
            await response.prepare(request)
            async for tick in ticks():
                await response.write(tick.encode())
            return response

        aiohttp_app = web.Application()
        aiohttp_app.add_routes([web.get("/ticks", stream)])
        aiohttp_app.cleanup_ctx.append(drm.cleanup_ctx)
    else:
        from fastapi import FastAPI
        from fastapi.responses import StreamingResponse

        app = FastAPI(lifespan=drm.lifespan)

        @app.get("/ticks")
        async def fastapi_stream() -> StreamingResponse:
            return StreamingResponse(ticks(), media_type="text/event-stream")


def main() -> None:
    server, *options, _, config = sys.argv[1:]
    os.environ |= {CONFIG: config, "WEB_APP_SERVER": server, "PYTHONPATH": str(ROOT)}
    module = "tests.scenarios.acceptance.web_app"
    commands = {
        "uvicorn": ["uvicorn", f"{module}:app", "--port", "0"],
        "gunicorn": ["gunicorn", f"{module}:app", "--worker-class", "asgi", "--bind", "127.0.0.1:0"],
        "aiohttp": [module],
    }
    # Unbuffered, because aiohttp prints its address to stdout.
    os.execv(sys.executable, [sys.executable, "-u", "-m", *commands[server], *options])


if __name__ == "__main__":
    if CONFIG in os.environ:
        web.run_app(aiohttp_app, host="127.0.0.1", port=0)
    else:
        main()
