"""A hook that has given up on rejected credentials gets to try the customer's new ones. In virtual time."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpPoll, HttpStream, Permanent, Temporary, Websocket
from tests.handlers.virtual_node import run

KINDS = {
    "poll": lambda url: HttpPoll("r", url=url, interval=60, on_request="token"),
    "stream": lambda url: HttpStream("r", url=url, on_connect="token"),
    "websocket": lambda url: Websocket("r", url=url.replace("http", "ws"), on_connect="token"),
}


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("error", "call", "is_cleared"),
    [(Permanent, "reconnect", True), (Permanent, "resume", True), (Temporary, "reconnect", False)],
)
def test_only_leaving_failed_clears_rejected(kind, error, call, is_cleared):
    tokens, sent = ["revoked"], []

    async def respond(request):
        sent.append(request.headers["Authorization"])
        if sent[-1] != "revoked":
            await asyncio.sleep(8)
        return web.Response(status=401)

    async def hook(argument):
        # A hook's own exception must not leave the old status behind either.
        if argument.rejected or (argument.last_failure and argument.last_failure.status == 401):
            raise error("revoked", origin="third_party")
        argument.headers["Authorization"] = tokens[-1]

    async def scenario(drm, url):
        drm.on_connect("token")(hook)
        drm.on_request("token")(hook)
        await drm.add(KINDS[kind](url))
        await asyncio.sleep(3)
        assert drm.resource("r")["state"] == ("failed" if error is Permanent else "retrying")

        tokens.append("new")
        await getattr(drm, call)("r")
        await asyncio.sleep(6)

    run(scenario, respond)

    assert sent == ["revoked", "new"][: 1 + is_cleared]
