"""`drm.lifespan` beside sse-starlette, which inspects the signal handlers."""

import socket
import subprocess
import sys

import httpx
import pytest

from tests.support.waiting import PATIENCE_S

# As with `--reload` and `--workers`, uvicorn installs its handlers before the app imports sse-starlette.
APP = """
import asyncio, socket, sys, uvicorn

def create_app():
    from pydrm import ResourceManager
    from sse_starlette import EventSourceResponse
    from starlette.applications import Starlette
    from starlette.routing import Route

    async def prices():
        yield "7.25"
        await asyncio.Event().wait()

    async def events(request):
        return EventSourceResponse(prices())

    return Starlette(routes=[Route("/", events)], lifespan=ResourceManager(cluster="orders", node="a").lifespan)

uvicorn.Server(uvicorn.Config(create_app, factory=True)).run([socket.socket(fileno=int(sys.argv[1]))])
"""


@pytest.mark.slow
def test_open_event_stream_does_not_keep_uvicorn_running() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, fd = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        server = subprocess.Popen([sys.executable, "-c", APP, str(fd)], pass_fds=[fd], stderr=subprocess.PIPE)
    with server:
        try:
            with httpx.stream("GET", url, timeout=PATIENCE_S, trust_env=False) as response:
                lines = response.iter_lines()
                assert next(lines) == "data: 7.25"

                server.terminate()
                _, log = server.communicate(timeout=PATIENCE_S)
        finally:
            server.kill()

    assert b"Application shutdown complete" in log
