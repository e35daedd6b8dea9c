"""A fake of Discord."""

import contextlib
import itertools
import json

import aiohttp
from aiohttp import web

from tests.scenarios.sdks.vendors.base import Fake

USER = {"id": "1", "username": "bot", "discriminator": "0", "avatar": None}


class Discord(Fake):
    """
    The gateway. It sends each message to the account's session, and replays those that a resumed session has missed.

    A session ends when its client closes with 1000 or 1001. Unlike Discord's, it doesn't time out.

    Attributes:
        sessions: The events of each account's session, from READY on.
        logins: The opcode of each Identify (2) and Resume (6).
        heartbeats: The sequence number in each heartbeat.
        responses: The bots' responses to interactions.
    """

    has_acknowledgements = False

    def __init__(self, names, read_stored):
        super().__init__(names, read_stored)
        self.sessions = {}
        self.logins = []
        self.heartbeats = []
        self.responses = []
        self.acknowledges_heartbeats = True
        self._session_ids = map(str, itertools.count())

    async def send(self, account):
        account.sent += 1
        await self._dispatch(account, "MESSAGE_CREATE", self._message(account.sent, f"{account.name} {account.sent}"))

    async def interact(self, account, type, data):
        """Send a slash command (type 2), a click (3) or a submitted modal (5)."""
        interaction = {"id": "9", "application_id": "1", "type": type, "data": data, "token": "reply", "version": 1}
        interaction |= {"user": USER | {"id": "2"}, "channel": {"id": "1", "type": 1, "recipients": [USER]}}
        interaction |= {"attachment_size_limit": 1, "message": self._message(0, "")}
        await self._dispatch(account, "INTERACTION_CREATE", interaction)

    async def interrupt(self, account):
        if account.is_revoked:
            await self.close(account, 4004)
        else:
            await self.push(account, {"op": 7, "d": None})

    async def close(self, account, code):
        for socket in list(account.connections):
            # `socket.close` would race with the task that is reading it.
            await socket.send_frame(code.to_bytes(2), aiohttp.WSMsgType.CLOSE)

    def _error(self, status, delay=0):
        if status == 429:
            return self._json({"message": "You are being rate limited.", "retry_after": delay, "global": True}, 429)
        return self._json({"message": str(status), "code": 0}, status)

    def _message(self, id, content):
        message = {"id": str(id), "channel_id": "1", "author": USER | {"id": "2"}, "type": 0, "content": content}
        message |= dict.fromkeys(["mention_everyone", "pinned", "tts"], False)
        return message | {"attachments": [], "embeds": [], "edited_timestamp": None}

    def _json(self, body, status=200):
        # discord.py doesn't accept a charset, and takes a 429 without Via for a ban by Cloudflare.
        headers = {"Content-Type": "application/json", "Via": "1.1 google"}
        return web.Response(body=json.dumps(body).encode(), status=status, headers=headers)

    async def _respond(self, request):
        if "Upgrade" in request.headers:
            return await self._gateway(request)
        if request.path.endswith("/callback"):  # the token of an interaction is in the path
            self.responses.append(await request.json())
            return self._json({"interaction": {"id": "9", "type": 2}})
        if "/webhooks/" in request.path:
            return self._json(self._message(0, ""))
        account = self._authenticate(request.headers["Authorization"])
        if account is None:
            return self._error(401)
        if request.path.endswith("/messages"):
            account.replies.append((await request.json())["content"])
            return self._json(self._message(0, account.replies[-1]))
        app = {"name": "a", "description": "", "icon": None, "bot_public": False, "bot_require_code_grant": False}
        return self._json(USER | app | {"owner": USER, "verify_key": ""})

    async def _gateway(self, request):
        assert (request.query["v"], request.query["encoding"]) == ("10", "json")
        socket = await self._accept(request)
        await socket.send_json({"op": 10, "d": {"heartbeat_interval": 40_000}})
        account = None
        with contextlib.ExitStack() as connected:
            while (frame := await socket.receive()).type is aiohttp.WSMsgType.TEXT:
                match frame.json():
                    case {"op": 1, "d": seq}:
                        self.heartbeats.append(seq)
                        if self.acknowledges_heartbeats:
                            await socket.send_json({"op": 11})
                    case {"op": 2 | 6 as op, "d": {"token": token}} as login:
                        self.logins.append(op)
                        account = self._authenticate(token)
                        if account is None:
                            await socket.close(code=4004, message=b"Authentication failed.")
                        else:
                            connected.enter_context(account.connected(socket, token))
                            await self._log_in(account, login)
                    case other:
                        self.faults.append(f"unknown command {other}")
        if account and frame.data in (1000, 1001):
            self.sessions.pop(account.name, None)
        return socket

    async def _log_in(self, account, login):
        match login:
            case {"op": 2, "d": {"intents": int(), "properties": {"os": _, "browser": _, "device": _}}}:
                self.sessions[account.name] = []
                ready = {"user": USER, "guilds": [], "session_id": next(self._session_ids)}
                ready["shard"] = login["d"].get("shard")
                ready["resume_gateway_url"] = self.url.replace("http", "ws") + "/resume"
                await self._dispatch(account, "READY", ready)
            case {"op": 6, "d": {"session_id": id, "seq": int(seq)}}:
                events = self.sessions.get(account.name)
                if events and events[0]["d"]["session_id"] == id:
                    for event in events[seq:]:
                        await self.push(account, event)
                    await self._dispatch(account, "RESUMED", {})
                else:
                    await self.push(account, {"op": 9, "d": False})
            case _:
                self.faults.append(f"invalid login {login}")

    async def _dispatch(self, account, name, data):
        events = self.sessions.get(account.name)
        if events is not None:
            events.append({"op": 0, "s": len(events) + 1, "t": name, "d": data})
            await self.push(account, events[-1])
