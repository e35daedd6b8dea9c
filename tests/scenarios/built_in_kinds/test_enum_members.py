"""A third party sees no difference if hooks, callbacks and sources use enum members instead of their values."""

import asyncio
import enum

import pytest
from aiohttp import web

from pydrm import HttpPoll, Resource, Temporary, Webhook
from pydrm.handlers.http.hook_values import checked_headers
from pydrm.handlers.webhook.kind import WebhookKind
from pydrm.handlers.webhook.subscription import key_of, signature
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.support.enum_members import as_members, as_subclasses

pytestmark = pytest.mark.slow

SECRET = "whsec_" + "QUJD" * 8
HEADERS = {"X-Region": "eu", "X-Depth": 5}
each_form = pytest.mark.parametrize(
    "form", [lambda same: same, as_members, as_subclasses], ids=["plain", "enum", "sub"]
)


async def serve(cluster):
    """Return a server's address, and the list of its requests and websocket messages."""
    seen = []

    async def respond(request):
        headers, body = request.headers, await request.read()
        seen.append((request.path_qs, *filter(None, [*map(headers.get, HEADERS), body])))
        if id := headers.get("webhook-id"):
            signed = signature([key_of(SECRET)], id, int(headers["webhook-timestamp"]), body)
            seen.append((id, request.content_type, signed == headers["webhook-signature"]))
        if "Upgrade" not in headers:
            return web.Response(text="retry: 60000\ndata: 1\n\n", content_type="text/event-stream")
        await (socket := web.WebSocketResponse()).prepare(request)
        await socket.send_str("news")
        async for message in socket:
            seen.append(message.data)
            if message.data == "reply":
                await socket.send_str("ping")
        return socket

    return await cluster.serve_http(respond), seen


@each_form
@with_cluster
async def test_hook_and_callback_of_a_websocket(cluster, form):
    address, seen = await serve(cluster)

    def register(drm):
        @drm.on_connect(form("login"))
        async def login(connect):
            connect.url, connect.headers, connect.max_age = form([f"ws://{address}/a?b=c", HEADERS, 600])
            connect.subscribe = form(["hello", {"depth": 5}])
            await (await connect.open()).send(form("login"))
            connect.intercept(lambda data: data == "ping" and form("pong"))

        @drm.on_message(form("save"))
        async def save(message):
            await message.reply(form("reply"))
            message.note_checkpoint(form({"at": 7}))

    drm = await cluster.start_node(register)
    await drm.add(Resource("r", kind="websocket", url=f"ws://{address}/", on_connect="login", on_message="save"))
    await asyncio.sleep(3)

    assert seen == [("/a?b=c", "eu", "5"), "login", "hello", '{"depth":5}', "reply", "pong"]
    assert (drm.get_checkpoint("r"), cluster.records) == ({"at": 7}, [])


@each_form
@with_cluster
async def test_hook_of_an_http_stream(cluster, form):
    address, seen = await serve(cluster)

    async def login(connect):
        connect.hold.resume_from(form("start"))
        connect.url, connect.headers = form([f"{connect.url}&b=c", HEADERS])

    drm = await cluster.start_node(lambda drm: drm.on_connect(login))
    await drm.add(Resource("r", kind="http_stream", url=f"http://{address}/?at={{checkpoint}}", on_connect="login"))
    await asyncio.sleep(2)

    assert seen[:1] == [("/?at=start&b=c", "eu", "5")]


@each_form
@with_cluster
async def test_hooks_of_a_poll(cluster, form):
    address, seen = await serve(cluster)
    pages = iter(["/two?a=1", {"url": f"http://{address}/three", "params": {"state": "new", "size": 5}}])

    def register(drm):
        @drm.on_request(form("sign"))
        async def sign(request):
            request.url, request.headers, request.body = form([request.url, HEADERS, "text"])

        @drm.on_message
        async def page(response):
            return form(next(pages, None))

    drm = await cluster.start_node(register)
    hooks = {"on_request": "sign", "next_request": "page"}
    await drm.add(HttpPoll("r", url=f"http://{address}/", interval=10, method="POST", **hooks))
    await asyncio.sleep(12)

    assert seen[:3] == [(path, "eu", "5", b"text") for path in ("/", "/two?a=1", "/three?state=new&size=5")]


@each_form
@with_cluster
async def test_hook_of_a_webhook(cluster, form):
    address, seen = await serve(cluster)

    async def sign(request):
        request.url, request.headers, request.secret = form([f"{request.url}a", HEADERS, SECRET])

    drm = await cluster.start_node(lambda drm: drm.on_request(sign))
    await drm.add(form(Webhook("r", url=f"http://{address}/", topics="a.*", on_request="sign", allow=["127.0.0.1/32"])))
    await drm.publish(*form(["a.b", "text"]), event_id=form("e1"), content_type=form("text/csv"))
    await asyncio.sleep(2)

    assert seen == [("/a", "eu", "5", b"text"), ("e1", "text/csv", True)]


def test_header_keeps_the_text_that_its_class_defines():
    class Level(int, enum.Enum):
        HIGH = 1

        def __str__(self):
            return self.name.lower()

    assert checked_headers({"X-Level": Level.HIGH}, "on_request") == {"X-Level": "high"}


@each_form
@with_cluster
async def test_reports_of_a_handler(cluster, form):
    async def feed(hold):
        async def reply(data):
            return form({"state": "done"})

        if hold.resource.id == "failing":
            raise Temporary("closed", delay=form(600), origin=form("third_party"), cause=form("holiday"))
        hold.on_send(reply)
        hold.ready(form("delayed"))
        await asyncio.Event().wait()

    _, b = await cluster.start_pair(lambda drm: drm.handler(form("feed"))(feed), labels=form({"zone": "eu"}))
    await b.add(form(Resource(id, kind="feed", requires={"zone": "eu"})) for id in ("working", "failing"))
    await asyncio.sleep(3)

    assert (await b.send("working", "order")).reply == {"state": "done"}
    assert b.resource("working")["detail"] == "delayed"
    assert "holiday" in repr(b.resource("failing"))
    assert "Choice" not in repr(b.resources())


def source_of(entries, name="shops"):
    class Shops:
        async def fetch_resources(self):
            return entries

    return lambda drm: drm.source(name)(Shops)


@each_form
@with_cluster
async def test_entries_of_a_source(cluster, form, monkeypatch):
    """With a secret in `defaults`, the source checks that `path` doesn't change the server."""
    monkeypatch.setenv("REGION", "eu")
    address, seen = await serve(cluster)
    defaults = {"url": f"ws://{address}{{path}}?n={{n}}", "headers": {"X-Region": "{env:REGION}"}}
    entry = {"id": "ann", "kind": "websocket", "path": "/ann", "n": 5, "address_guard": ["127.0.0.1/32"]}

    drm = await cluster.start_node(source_of([form(entry)], form("shops")), readable_variables=["REGION"])
    await drm.add(form(Resource("list", kind="source.shops", defaults=defaults | {"address_guard": ["127.0.0.1/32"]})))
    await asyncio.sleep(2)
    await drm.refresh("list")
    await asyncio.sleep(2)

    assert (seen, cluster.records) == ([("/ann?n=5", "eu")], [])


@with_cluster
async def test_integer_member_as_an_id_is_its_value(cluster):
    address, _ = await serve(cluster)
    drm = await cluster.start_node(source_of([{"id": as_members(7), "kind": "websocket", "url": f"ws://{address}/"}]))
    await drm.add(Resource("list", kind="source.shops"))
    await asyncio.sleep(2)

    assert sorted(row["id"] for row in drm.resources()) == ["7", "list"]
    assert cluster.records == []


@pytest.mark.parametrize("owner", ["app", "configuration", "source"])
@with_cluster
async def test_webhook_with_stored_names_of_members_is_repaired_or_named(cluster, owner, monkeypatch, tmp_path):
    address, seen = await serve(cluster)
    hook = Webhook("r", url=f"http://{address}/", topics=[as_members("a.b")], secret=SECRET, allow=["127.0.0.1/32"])
    settings = {
        "app": {},
        "configuration": {"resources": [hook]},
        "source": {"sources": [Resource("list", kind="source.shops")]},
    }[owner]
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(WebhookKind, "topics", lambda self, resource: ("Choice.ONE",))
        drm = await cluster.start_node(source_of([hook]), data_dir=tmp_path, **settings)
        await drm.add([hook] if owner == "app" else [])
        await asyncio.sleep(2)
        await drm.publish("a.b", "missed")
        await drm.stop()
    cluster.records.clear()

    drm = await cluster.start_node(source_of([hook]), data_dir=tmp_path, **settings)
    await asyncio.sleep(5)
    if owner == "app":
        [warning] = cluster.logged("webhook.wrong_topics")
        assert "await drm.add(drm.get('r'))" in warning
        assert "'Choice.ONE'" in drm.resource("r")["detail"]
        await drm.add(drm.get("r"))
    await drm.publish("a.b", "received", event_id="e1")
    await asyncio.sleep(2)

    assert seen == [("/", b"received"), ("e1", "text/plain", True)]
    assert drm.resource("r")["detail"] == ""
