"""Redirects of the opening handshake."""

import asyncio
import contextlib

import pytest

from pydrm import Websocket
from pydrm.handlers.http.redirects import REDIRECTS_MAX
from pydrm.testing.held.handle import Held
from tests.handlers.self_signed import SelfSigned
from tests.handlers.websocket.inbox import Inbox, server
from tests.support.waiting import until

CREDENTIALS = {"headers": {"X-Key": "k", "User-Agent": "app"}, "subprotocols": ["token.k"]}


@contextlib.asynccontextmanager
async def redirecting(location="", status=307, **options):
    """Redirect "/" to *location*, and greet at any other path. Yield the URL and the headers of each request."""
    requests = []

    def respond(connection, request):
        requests.append(request.headers)
        if request.path != "/":
            return None
        response = connection.respond(status, "")
        response.headers.update([("Location", location), ("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")])
        return response

    async def greet(connection):
        await connection.send("hello")
        await connection.wait_closed()

    async with server(greet, process_request=respond, **options) as url:
        yield url, requests


async def outcome(url, **fields):
    """Return the first message, or the detail of the first failure."""

    async def hook(connect):
        pass

    inbox = Inbox()
    inbox.kind.hooks.register("k", hook)
    held = Held(inbox.kind, Websocket("r1", url=url, on_message="inbox", **{"follow_redirects": True} | fields))
    await until(lambda: inbox.texts or held.handle.detail)
    result = inbox.texts[0] if inbox.texts else held.handle.detail
    await held.release()
    return result


def credentials_in(headers):
    return [headers.get(name) for name in ("X-Key", "Authorization", "Sec-WebSocket-Protocol", "Cookie")]


def test_same_origin_gets_credentials_and_cookies():
    async def scenario():
        async with redirecting("/new", 301) as (url, requests):
            assert await outcome(url.replace("//", "//u:p@"), subscribe="k", **CREDENTIALS) == "hello"
            assert credentials_in(requests[1]) == ["k", "Basic dTpw", "token.k", "a=1; b=2"]

    asyncio.run(scenario())


@pytest.mark.parametrize("scheme", ["ws", "http"])
def test_another_origin_gets_no_credentials(scheme):
    async def scenario():
        async with redirecting() as (other, requests), redirecting(f"{scheme}{other[2:]}new") as (url, _):
            assert await outcome(url.replace("//", "//u:p@"), **CREDENTIALS) == "hello"
            assert credentials_in(requests[0]) == [None] * 4
            assert requests[0]["User-Agent"] == "app"

    asyncio.run(scenario())


@pytest.mark.parametrize("field", ["subscribe", "unsubscribe", "on_connect"])
def test_messages_are_not_sent_to_another_origin(field):
    async def scenario():
        async with redirecting() as (other, requests), redirecting(f"{other}new?key=k") as (url, _):
            assert f"a redirect to {other}new, which is not followed: " in await outcome(url, **{field: "k"})
            assert requests == []

    asyncio.run(scenario())


def test_rejection_by_another_origin_mentions_the_missing_credentials():
    async def scenario():
        async with redirecting(status=401) as (other, _), redirecting(other) as (url, _):
            assert f"401, after a redirect to {other[:-1]}, which gets no credentials" in await outcome(url)

    asyncio.run(scenario())


def test_certificate_of_each_hop_is_verified(tmp_path):
    own = SelfSigned(tmp_path / "server")

    async def scenario():
        async with redirecting("/new", ssl=own.context()) as (other, _), redirecting(f"wss{other[2:]}") as (url, _):
            assert await outcome(f"wss{other[2:]}", tls_ca=str(own.certificate)) == "hello"
            assert "after a redirect: [SSL: CERTIFICATE_VERIFY_FAILED]" in await outcome(url)

    asyncio.run(scenario())


def test_redirect_loop_fails():
    async def scenario():
        async with redirecting("/") as (url, _):
            assert await outcome(url) == f"more than {REDIRECTS_MAX} redirects"

    asyncio.run(scenario())


def test_error_names_the_target_without_secrets(monkeypatch):
    monkeypatch.setenv("KEY", "very-secret")

    async def scenario():
        async with redirecting("/very-secret?ticket=1") as (url, _):
            detail = await outcome(url, headers={"X-Key": "{env:KEY}"}, follow_redirects=False)
            assert detail.endswith(f"change url to {url}{{env:KEY}}, or set follow_redirects")

    asyncio.run(scenario())
