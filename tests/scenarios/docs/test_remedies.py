"""
Where no retry rule suits every app, the manual gives a remedy. These tests take it from its page, in virtual time.

Most also run without the remedy. If that case stops showing the problem, the advice is obsolete.
"""

import ast
import asyncio
import itertools
import re
from unittest.mock import AsyncMock

import aiohttp
import pytest
from aiohttp import web
from websockets.asyncio.client import connect

from pydrm import HttpPoll, HttpStream, Resource, Temporary, Webhook, Websocket
from tests.handlers.webhook.deliveries import SECRET
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.grants import grants_in_memory, use_clock
from tests.scenarios.docs.oauth import copy_page
from tests.scenarios.docs.pages import ROOT, blocks, imported_by

pytestmark = pytest.mark.slow

with_and_without = pytest.mark.parametrize("is_applied", [True, False], ids=["remedy", "problem"])


def code_of(page, word):
    [code] = [block.code for block in blocks("python") if block.page == f"docs/{page}.md" and word in block.code]
    return code


def quoted(page, start):
    """Return the first inline code of *page* that begins with *start*."""
    return re.findall(f"`({re.escape(start)}.*?)`", (ROOT / f"docs/{page}.md").read_text())[0]


def setting(page, name):
    """Return the keyword argument *name*, as the text of *page* sets it."""
    return eval(f"dict({quoted(page, f'{name}=')})")


async def run_on(drm, code, **names):
    await eval(compile(code, "page", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), {"drm": drm, **names})


class Receiver:
    """Responds with `status`. `accepted` has the events that got 200."""

    def __init__(self, status):
        self.status, self.accepted = status, []

    async def subscribe(self, cluster, drm, **fields):
        url = f"http://{await cluster.serve_http(self._respond)}/"
        await drm.add(Webhook("billing", url=url, topics="#", secret=SECRET, allow=["127.0.0.1/32"], **fields))

    async def _respond(self, request):
        if self.status == 200:
            self.accepted.append(await request.json())
        return web.Response(status=self.status)


@with_and_without
@pytest.mark.parametrize("rejection", [302, 403])
@with_cluster
async def test_poll_that_logs_in_before_its_session_expires_is_never_rejected(cluster, rejection, is_applied):
    """A session lasts 100 s. Without the remedy, the hook takes it for valid until a poll has failed."""
    statuses = []

    async def respond(request):
        if request.path == "/token":
            grant = {"access_token": str(cluster.clock.now() + 100), "expires_in": 100 if is_applied else 86400}
            return web.json_response(grant)
        is_valid = cluster.clock.now() < float(request.headers["Authorization"].removeprefix("Bearer "))
        statuses.append(200 if is_valid else rejection)
        return web.Response(status=statuses[-1], headers={"Location": "/login"})

    url = f"http://{await cluster.serve_http(respond)}"
    drm = await cluster.start_node(lambda drm: None)
    oauth = copy_page(url.removeprefix("http://"), drm, grants_in_memory(ann="r"))["oauth"]
    cluster.cleanups.enter_context(use_clock(cluster.clock.wall))

    @drm.on_request("login")
    async def login(request):
        request.rejected = not is_applied and request.last_failure is not None
        await oauth.authorize(request)

    await drm.add(HttpPoll("r", url=url, interval=120, on_request="login", values={"account": "ann"}))
    await asyncio.sleep(470)

    assert statuses[:4] == ([200] * 4 if is_applied else [200, rejection] * 2)
    assert len(statuses) <= 5


@with_and_without
@with_cluster
async def test_stream_that_reports_its_error_event_backs_off(cluster, is_applied):
    requests, call = [], quoted("http-stream", "event.fail(")

    async def respond(request):
        requests.append(request)
        return web.Response(text="event: error\ndata: overloaded\n\n", content_type="text/event-stream")

    async def on_event(event):
        if is_applied:
            eval(call, {"event": event, "Temporary": Temporary})

    drm = await cluster.start_node(lambda drm: drm.on_message("events")(on_event))
    await drm.add(HttpStream("r", url=f"http://{await cluster.serve_http(respond)}/", on_message="events"))
    await asyncio.sleep(120)

    assert len(requests) in (range(3, 20) if is_applied else range(100, 130))
    assert drm.resource("r")["origin"] == ("third_party" if is_applied else None)


@with_and_without
@with_cluster
async def test_feed_that_ignores_max_age_continues_after_a_cacheable_page(cluster, is_applied):
    items, saved = [*range(150)], []

    async def respond(request):
        since = int(request.query.get("since", 0))
        found = items[since:][: int(request.query["limit"])]
        headers = {"Cache-Control": "max-age=3600" if found else "no-store"}
        return web.json_response({"items": found, "last_id": since + len(found)}, headers=headers)

    url = f"http://{await cluster.serve_http(respond)}"
    drm = await cluster.start_node(lambda drm: None)
    code = code_of("reference/http-poll", "def cursor").replace("https://api.example.com", url)
    if is_applied:
        code = code.replace("interval=", f"{quoted('http-poll', 'max_fresh=')}, interval=")
    code += quoted("reference/http-poll", "await drm.add(")
    await run_on(drm, code, **imported_by("docs/http-poll.md"), save_event=AsyncMock(side_effect=saved.append))

    await asyncio.sleep(15)
    items.append(150)
    await asyncio.sleep(30)

    assert saved == (items if is_applied else items[:-1])


@with_and_without
@with_cluster
async def test_feed_that_waits_catches_up_after_an_outage_of_its_store(cluster, is_applied):
    """The server has 20 new messages per second, and the callback can store 100."""
    stored = []

    def newest():
        return int(20 * (cluster.clock.now() - began))

    async def send(socket, sent):
        while True:
            while sent < newest():
                await socket.send_json({"seq": (sent := sent + 1)})
            await asyncio.sleep(0.05)

    async def respond(request):
        await (socket := web.WebSocketResponse()).prepare(request)
        sending = asyncio.create_task(send(socket, int(request.query["after"] or 0)))
        await socket.receive()
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)
        return socket

    async def store(message):
        if 100 < newest() < 400:
            raise ConnectionRefusedError("the database is down")
        await asyncio.sleep(0.01)
        stored.append(message.data["seq"])

    drm = await cluster.start_node(lambda drm: drm.on_message("store", on_error="retry")(store))
    url, began = f"ws://{await cluster.serve_http(respond)}/?after={{checkpoint}}", cluster.clock.now()
    fields = setting("callbacks", "when_full") if is_applied else {"when_full": "disconnect"}
    await drm.add(Websocket("r", url=url, decode="json", checkpoint_field="seq", on_message="store", **fields))
    await asyncio.sleep(65)

    assert stored == [*range(1, len(stored) + 1)]
    assert newest() - len(stored) in (range(5) if is_applied else range(300, 1200))


@pytest.mark.parametrize(("protocol", "expected"), [(9, []), (10, [1, 2])])
@pytest.mark.parametrize("outage_s", [15, 100])
@with_cluster
async def test_ordered_webhook_continues_soon_after_an_outage(cluster, monkeypatch, outage_s, protocol, expected):
    """Before protocol 10, an older node could become the holder, so the third attempt waits five minutes."""
    monkeypatch.setattr("pydrm.core.decide.protocol.PROTOCOL", protocol)
    drm, receiver = await cluster.start_node(lambda drm: None), Receiver(500)
    await receiver.subscribe(cluster, drm, ordered=True)

    await drm.publish("orders", 1)
    await asyncio.sleep(outage_s)
    receiver.status = 200
    await drm.publish("orders", 2)
    await asyncio.sleep(1.2 * (5 + outage_s / 2))  # the first delay, part of the outage, and the jitter

    assert receiver.accepted == expected


@with_cluster
async def test_dead_letter_is_listed_and_replayed(cluster, capsys):
    drm, receiver = await cluster.start_node(lambda drm: None), Receiver(500)
    await receiver.subscribe(cluster, drm, retry_schedule=[])
    await drm.publish("orders", 1, event_id="evt_1")
    await asyncio.sleep(5)
    receiver.status = 200
    await asyncio.sleep(30)
    assert receiver.accepted == []

    await run_on(drm, code_of("webhooks", "webhooks.replay"))
    await asyncio.sleep(5)

    assert re.fullmatch(r"evt_1 .*500\n", capsys.readouterr().out)
    assert receiver.accepted == [1]


@with_and_without
@with_cluster
async def test_custom_handler_honours_retry_after_with_or_without_a_group(cluster, is_applied):
    requests = []

    async def respond(request):
        requests.append(request)
        await asyncio.sleep(0.5)
        return web.Response(status=429, headers={"Retry-After": "20"})

    async def get(url):
        async with aiohttp.request("GET", url) as response:
            return response

    url = f"http://{await cluster.serve_http(respond)}"
    drm = await cluster.start_node(lambda drm: None, lease_ttl=3)
    code = code_of("rate-limits", "hold_back").replace("https://example.com", url)
    await run_on(drm, code if is_applied else code.replace(', budget="exchange"', ""), get=get)
    await asyncio.sleep(59)

    assert len(requests) == 3


@with_and_without
@with_cluster
async def test_custom_kind_gets_the_response_to_its_last_message(cluster, is_applied):
    async def transcribe(request):
        await (socket := web.WebSocketResponse()).prepare(request)
        await socket.receive()
        await asyncio.sleep(0.2)
        await socket.send_str("final transcript")
        await socket.close()
        return socket

    async def speech(hold):
        deliver, last = hold.deliverer("words"), []
        try:
            async with connect(hold.resource["url"], proxy=None) as socket:
                hold.ready()
                try:
                    async for text in socket:
                        await deliver(text)
                except asyncio.CancelledError:
                    await socket.send("CloseStream")
                    last = [text async for text in socket]
                    raise
        finally:
            for text in last:
                await deliver(text)

    async def save(message):
        received.append(message.data)

    received, url = [], f"ws://{await cluster.serve_http(transcribe)}/"
    drm = await cluster.start_node(lambda drm: (drm.handler("speech")(speech), drm.on_message("words")(save)))
    built_in = Websocket("call", url=url, on_message="words", unsubscribe="CloseStream")
    await drm.add(Resource("call", kind="speech", url=url) if is_applied else built_in)
    await asyncio.sleep(5)

    await drm.pause("call")
    await asyncio.sleep(5)

    assert received == ["final transcript"] * is_applied


@with_and_without
@with_cluster
async def test_stream_whose_subscription_fails_gets_a_new_id(cluster, is_applied):
    """The first stream ends while the app cannot subscribe. Only the id of an open stream is valid."""
    ids, open_ids, subscribed = itertools.count(), set(), []

    async def stream(request):
        await (response := web.StreamResponse(headers={"Content-Type": "text/event-stream"})).prepare(request)
        open_ids.add(id := str(next(ids)))
        await response.write(f"data: {id}\n\n".encode())
        await asyncio.sleep(10)
        open_ids.remove(id)
        return response

    async def subscribe(event):
        if is_up and event.data in open_ids:
            subscribed.append(event.data)
        elif is_applied:
            eval(quoted("http-stream", "event.fail("), {"event": event, "Temporary": Temporary})
        else:
            raise OSError("cannot subscribe")

    is_up = False
    drm = await cluster.start_node(lambda drm: drm.on_message("records", on_error="retry")(subscribe))
    await drm.add(HttpStream("feed", url=f"http://{await cluster.serve_http(stream)}/", on_message="records"))
    await asyncio.sleep(15)

    is_up = True
    await asyncio.sleep(120)

    assert bool(subscribed) == is_applied
