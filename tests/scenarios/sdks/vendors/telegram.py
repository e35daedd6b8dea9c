"""A fake of Telegram's Bot API."""

import asyncio
import contextlib

from aiohttp import web

from tests.scenarios.sdks.vendors.base import Fake

# The required flags of the Bot API's `BotFullInfo`. aiogram 3.34 rejects a response to `getMe` that lacks one.
_BOT_FLAGS = (
    "allows_users_to_create_topics",
    "can_connect_to_business",
    "can_join_groups",
    "can_manage_bots",
    "can_read_all_group_messages",
    "has_main_web_app",
    "has_topic_sidebar",
    "has_topics_enabled",
    "needs_inline_query_location",
    "supports_guest_queries",
    "supports_inline_queries",
    "supports_join_request_queries",
)


class Telegram(Fake):
    """
    Repeats each update until a poll has a higher offset. Its connections are the events that wake the polls.

    The rules for offsets and repeated polls are those of tdlib/telegram-bot-api 10.0 (`process_get_updates_query`).

    Attributes:
        id_shift: An update's id minus its number. Change it while no update waits, as Telegram does after a week.
        has_webhook: Whether polls are rejected until `deleteWebhook` is called.
        latency_s: How long the response to a poll takes to arrive.
        throttled: How many polls got only one update, because they repeated an offset within 0.5 s.
    """

    def __init__(self, names, read_stored):
        super().__init__(names, read_stored)
        self.id_shift = 0
        self.has_webhook = False
        self.latency_s = 0
        self.throttled = 0
        self._last_polls = {}

    async def send(self, account):
        account.sent += 1
        await self.interrupt(account)

    async def interrupt(self, account):
        for woken in account.connections:
            woken.set()

    def _error(self, status, delay=0):
        descriptions = {
            401: "Unauthorized",
            409: "Conflict: can't use getUpdates method while webhook is active",
            429: f"Too Many Requests: retry after {delay}",
            500: "Internal Server Error",
        }
        body = {"ok": False, "error_code": status, "description": descriptions[status]}
        if delay:
            body["parameters"] = {"retry_after": delay}
        return web.json_response(body, status=status)

    async def _respond(self, request):
        _, token, method = request.path.split("/")
        account = self._authenticate(token)
        if account is None:
            return self._error(401)
        if method == "getMe":
            me = {"id": 1, "is_bot": True, "first_name": "bot", "username": "bot"} | dict.fromkeys(_BOT_FLAGS, False)
            return web.json_response({"ok": True, "result": me})
        if method == "deleteWebhook":
            self.has_webhook = False
            return web.json_response({"ok": True, "result": True})
        message = {"message_id": 1, "date": 1, "chat": {"id": 1, "type": "private"}}
        message["from"] = {"id": 7, "is_bot": False, "first_name": "user"}
        if method == "sendMessage":
            account.replies.append((await request.post())["text"])
            return web.json_response({"ok": True, "result": message})
        assert method == "getUpdates"
        if self.has_webhook:
            return self._error(409)
        form = {**request.query, **await request.post()}
        offset = int(form.get("offset", 0))
        limit, timeout = self._throttle(account, offset, float(form.get("timeout", 0)))
        woken = asyncio.Event()
        with account.connected(woken, token):
            if offset - self.id_shift <= account.sent + 11:  # one that is further ahead is ignored
                account.acknowledge(*range(1, min(offset - self.id_shift, account.sent + 1)))
            if not account.unacknowledged():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(timeout):
                        await woken.wait()
            if woken not in account.connections:  # it has gone silent
                await asyncio.Future()
        if self._is_failing(request):
            return self._reject(request)
        if account.is_revoked:
            return self._error(401)
        updates = [
            {"update_id": number + self.id_shift, "message": message | {"text": f"{account.name} {number}"}}
            for number in account.unacknowledged()[:limit]
        ]
        await asyncio.sleep(self.latency_s)
        return web.json_response({"ok": True, "result": updates})

    def _throttle(self, account, offset, timeout):
        """Return the limit and the timeout of a poll."""
        now = asyncio.get_running_loop().time()
        last_offset, last_at = self._last_polls.get(account, (None, 0))
        self._last_polls[account] = (offset, now)
        if offset != last_offset or now >= last_at + 3:
            return 100, timeout
        self.throttled += now < last_at + 0.5
        return 1 if now < last_at + 0.5 else 100, max(timeout, 3)
