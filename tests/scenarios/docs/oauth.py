"""The code of docs/expiring-credentials.md as an app, and a strict provider for it."""

import asyncio
import contextlib
import json
import re
import time
from collections import Counter
from types import SimpleNamespace

import attrs
from aiohttp import web

from pydrm import Resource
from tests.scenarios.docs.pages import blocks

KINDS = ("socket", "stream", "poll", "hook")


def copy_page(address, drm, sql, query=""):
    """Run the page with the provider at *address*, and return its names."""

    code = "\n".join(block.code for block in blocks("python") if block.page == "docs/expiring-credentials.md")
    code = re.sub(r"s://\w+\.example\.com", f"://{address}", code)
    code = re.sub(r"drm = ResourceManager\.load\(.*", "", code)
    code = code.replace("/token", f"/token{query}").replace(
        '"{env:HOOK_SECRET}"', f'"whsec_{"A" * 32}", "allow": ["127.0.0.0/8"]'
    )
    page = {"drm": drm, "sql": sql, "CLIENT_ID": "app", "CLIENT_SECRET": "secret", "DATABASE_URL": ""}
    exec(code, page)
    page["links"] = SimpleNamespace(sql=sql)
    return page


def resources_of(page, accounts):
    """Return the page's four resources for each of *accounts*."""
    text = json.dumps([resource.to_dict() for resource in page["resources"]])
    return [Resource.from_dict(row) for name in accounts for row in json.loads(re.sub(r'(?<=")ann\b', name, text))]


@attrs.define
class Refresh:
    """A successful refresh. *node* is the query parameter of that name."""

    account: str
    node: str
    began_at: float
    is_running: bool = True


class Provider:
    """
    Accepts each refresh token once, and revokes the grant if one is sent again (RFC 9700, section 4.14.2).

    An account's first refresh token is "ACCOUNT:0".

    Attributes:
        latency_s: The time between replacing a refresh token and responding.
        one_token: Whether a refresh invalidates the previous access token.
        revoked: For each lost grant, the refresh that had replaced the reused token.
        accepted: The time of the latest accepted request, by account and kind.
        rejections: The number of responses with 401, by account.
    """

    def __init__(self, *, lifetime_s=120, latency_s=0.2, one_token=False):
        self.lifetime_s, self.latency_s, self.one_token = lifetime_s, latency_s, one_token
        self.refreshes, self.revoked, self.accepted, self.rejections = [], {}, {}, Counter()
        self._history = {}
        self._tokens = {}  # an event that is set when it ends

    async def respond(self, request):
        try:
            return await self._respond(request)
        except ConnectionError:  # the client has left
            return web.Response()

    def expire(self, account):
        """Invalidate the access tokens of *account*, and close their connections."""
        for number in range(len(self._history[account])):
            self._tokens[f"{account}:access-{number}"].set()

    def idle(self, accounts, since):
        """Return the resources of the intact *accounts* that have had no request accepted *since* that time."""
        pairs = [(account, kind) for account in accounts if account not in self.revoked for kind in KINDS]
        return [pair for pair in pairs if self.accepted.get(pair, 0) <= since]

    async def _respond(self, request):
        if request.path == "/token":
            return await self._refresh(request)
        token, kind = request.headers["Authorization"].removeprefix("Bearer "), request.path.strip("/")
        account = token.partition(":")[0]
        if (ended := self._tokens[token]).is_set():
            self.rejections[account] += 1
            return web.Response(status=401)
        self.accepted[account, kind] = time.monotonic()
        if kind == "socket":
            await (socket := web.WebSocketResponse()).prepare(request)
            waits = [asyncio.create_task(socket.receive()), asyncio.create_task(ended.wait())]
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for wait in waits:
                wait.cancel()
            await asyncio.gather(*waits, return_exceptions=True)
            await socket.close(code=4001, message=b"token expired")
            return socket
        if kind == "stream":
            await (stream := web.StreamResponse(headers={"Content-Type": "text/event-stream"})).prepare(request)
            while not ended.is_set():
                await stream.write(b": keepalive\n\n")
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(ended.wait(), 15)
            return stream
        return web.Response(text="ok")

    async def _refresh(self, request):
        account, _, number = (await request.post())["refresh_token"].partition(":")
        history = self._history.setdefault(account, [])
        if int(number) < len(history):
            self.revoked.setdefault(account, history[int(number)])
        if account in self.revoked or self.one_token:
            self.expire(account)
        if account in self.revoked:
            return web.json_response({"error": "invalid_grant"}, status=400)
        history.append(refresh := Refresh(account, request.query.get("node", ""), time.monotonic()))
        self.refreshes.append(refresh)
        self._tokens[token := f"{account}:access-{number}"] = ended = asyncio.Event()
        await asyncio.sleep(self.latency_s)
        refresh.is_running = False
        asyncio.get_running_loop().call_later(self.lifetime_s, ended.set)
        grant = {"access_token": token, "expires_in": self.lifetime_s, "refresh_token": f"{account}:{len(history)}"}
        return web.json_response(grant)
