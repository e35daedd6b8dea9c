"""A fake of Slack."""

import asyncio

import aiohttp
from aiohttp import web

from tests.scenarios.sdks.vendors.base import Fake


class Slack(Fake):
    """Socket Mode. Repeats the unacknowledged events on each new connection. Unlike Slack, it never gives up."""

    def __init__(self, names, read_stored):
        super().__init__(names, read_stored)
        self.token_error = "invalid_auth"
        self._tickets = {}

    async def send(self, account, retry_attempt=0):
        account.sent += 1
        await self._push_event(account, account.sent, retry_attempt)

    async def command(self, account, name, text):
        """Send a slash command, which is never repeated."""
        payload = {"command": name, "text": text, "team_id": "T1", "user_id": "U1"}
        await self.push(account, {"type": "slash_commands", "envelope_id": "command", "payload": payload})

    async def interrupt(self, account):
        for socket in account.connections:  # Slack gives about 10 s of notice
            asyncio.get_running_loop().call_later(10, self._transports[socket].close)
        await self.push(account, {"type": "disconnect", "reason": "refresh_requested"})

    def _error(self, status, delay=0):
        """Only a rate limit has its own HTTP status."""
        error = {401: self.token_error, 429: "ratelimited", 500: "internal_error"}[status]
        return web.json_response({"ok": False, "error": error}, status=429 if status == 429 else 200)

    async def _respond(self, request):
        if request.path == "/link":
            return await self._link(request, self._tickets.pop(request.query["ticket"]))
        token = request.headers["Authorization"].removeprefix("Bearer ")
        if self._authenticate(token) is None:
            return self._error(401)
        if request.path == "/api/auth.test":
            return web.json_response({"ok": True, "user_id": "U0", "bot_id": "B0", "team_id": "T1"})
        if request.path == "/api/chat.postMessage":
            self._authenticate(token).replies.append((await request.json())["text"])
            return web.json_response({"ok": True})
        assert (request.method, request.path) == ("POST", "/api/apps.connections.open")
        if not token.startswith("xapp-"):
            return web.json_response({"ok": False, "error": "not_allowed_token_type"})
        ticket = str(len(self.requests))
        self._tickets[ticket] = token
        return web.json_response({"ok": True, "url": f"ws://{request.host}/link?ticket={ticket}"})

    async def _link(self, request, token):
        account = self._authenticate(token)
        socket = await self._accept(request)
        await socket.send_json({"type": "hello"})
        with account.connected(socket, token):
            for number in account.unacknowledged():
                await self._push_event(account, number)
            async for frame in socket:
                if frame.type is aiohttp.WSMsgType.TEXT and "payload" in frame.json():
                    account.responses.append(frame.json()["payload"])
                elif frame.type is aiohttp.WSMsgType.TEXT and frame.json()["envelope_id"] != "command":
                    account.acknowledge(int(frame.json()["envelope_id"]))
        return socket

    async def _push_event(self, account, number, retry_attempt=0):
        event = {"type": "message", "channel": "C1", "user": "U1", "text": f"{account.name} {number}", "ts": "1.0"}
        payload = {"type": "event_callback", "team_id": "T1", "event_id": f"Ev{number}", "event": event}
        envelope = {"type": "events_api", "envelope_id": str(number), "retry_attempt": retry_attempt}
        await self.push(account, envelope | {"payload": payload})
