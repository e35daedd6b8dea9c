"""The http_stream kind against a small HTTP server whose responses each test sets."""

import asyncio
import contextlib
import functools
import gc
import random
import weakref
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest
from aiohttp import web

from pydrm import Connect, HttpStream, InvalidResource, Reconnect, StreamEvent
from pydrm.agent.handles.interface.hold import context_of
from pydrm.core.codec import decode_checkpoint
from pydrm.core.state.records.assignments import Condition
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.http_stream.kind import HttpStreamKind
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held
from tests.handlers.http_server import Answer, Site, says, site
from tests.handlers.proxy_server import Proxy
from tests.support.waiting import SteadyLoop, until

SSE = "text/event-stream"


def in_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    @functools.wraps(test)
    def run(**arguments: Any) -> None:
        with asyncio.Runner(loop_factory=SteadyLoop) as runner:
            runner.run(test(**arguments))

    return run


def streams(*chunks: bytes, then: str = "stays", content_type: str = SSE, **headers: str) -> Answer:
    """Send *chunks*. Then the response "stays" open, "ends" cleanly, or "breaks"."""

    async def reply(request: web.Request) -> web.StreamResponse:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        response = web.StreamResponse(headers={"Content-Type": content_type, **named})
        await response.prepare(request)
        for chunk in chunks:
            await response.write(chunk)
            await asyncio.sleep(0.01)
        if then == "stays":
            await asyncio.Event().wait()
        if then == "breaks":
            request.transport.close()
        return response

    return reply


def in_turn(*answers: Answer) -> Answer:
    """Use each of *answers* once, and the last from then on."""
    left = list(answers)
    return lambda request: (left.pop(0) if len(left) > 1 else left[0])(request)


class App:
    """A kind whose callback records each event, and then awaits `react`."""

    held: Held

    def __init__(self, at: Site) -> None:
        self.site = at
        self.events: list[StreamEvent] = []
        self.react: Callable[[StreamEvent], Awaitable[object]] | None = None
        callbacks = Callbacks()
        callbacks.register("events", self._record)
        self.kind = HttpStreamKind(callbacks, clock=SystemClock(), random=random.Random(7))

    async def _record(self, event: StreamEvent) -> None:
        self.events.append(event)
        if self.react is not None:
            await self.react(event)

    def hold(self, path: str = "", **fields: Any) -> None:
        resource = HttpStream("r", url=self.site.url + path, on_message="events", **fields)
        self.kind.validate(resource)
        self.held = Held(self.kind, resource)

    @property
    def data(self) -> list[Any]:
        return [event.data for event in self.events]

    @property
    def checkpoint(self) -> Any:
        return self.held.checkpoint and decode_checkpoint(self.held.checkpoint)

    def sent(self, header: str) -> list[str | None]:
        return [asked.headers.get(header) for asked in self.site.asked]

    async def failure(self) -> tuple[Condition, str]:
        def failures() -> list[tuple[Condition, str]]:
            return [told for told in self.held.told if told[0] in (Condition.RETRYING, Condition.FAILED)]

        await until(failures)
        return failures()[0]


@contextlib.asynccontextmanager
async def serving(*answers: Answer) -> AsyncIterator[App]:
    async with site() as at:
        at.answer = in_turn(*answers)
        app = App(at)
        yield app
        await app.held.release()


# --- events and checkpoints ------------------------------------------------------------------------------------------


@in_loop
async def test_a_clean_end_is_no_failure_and_the_stream_resumes_after_the_last_complete_event() -> None:
    first = "retry: 300\nid: é1\nevent: put\ndata: a\ndata: b\n\ndata: c\n\nid: é2\n\nid: 3\ndata: cut".encode()
    async with serving(streams(first, then="ends"), streams(b"data: d\n\nid\n\n", then="ends"), streams()) as app:
        app.hold(checkpoint_start=0)
        await until(lambda: len(app.site.asked) == 3)

    events = [(event.event, event.data, event.id) for event in app.events]
    assert events == [("put", "a\nb", "é1"), ("message", "c", "é1"), ("message", "d", "é2")]
    assert app.sent("Last-Event-ID") == ["0", "é2", None]
    assert app.sent("Accept") == [SSE] * 3
    assert min(app.site.gaps_s) >= 0.3
    assert Condition.RETRYING not in app.held.conditions


@pytest.mark.parametrize("fields", [{}, {"checkpoint_field": "n"}])
@in_loop
async def test_failed_event_is_retried_before_the_checkpoint_advances(fields: dict[str, str]) -> None:
    async def fail_once(event: StreamEvent) -> None:
        if app.data == [{"n": 1}, {"n": 2}]:
            raise ValueError

    events = b"".join(b'id: %d\ndata: {"n": %d}\n\n: a comment\n\n' % (n, n) for n in (1, 2, 3))
    async with serving(streams(b"retry: 100\n" + events, then="ends"), streams()) as app:
        app.react = fail_once
        app.hold("?after={checkpoint}", decode="json", checkpoint_start="0", **fields)
        await until(lambda: len(app.site.asked) == 2)

    assert [data["n"] for data in app.data] == [1, 2, 2, 3]
    assert [asked.query for asked in app.site.asked] == ["after=0", "after=3"]


@pytest.mark.parametrize(
    ("stream", "data", "discarded", "position"),
    [
        (b'data: {"n": 1}', ['{"n": 1}'], 0, None),
        (b'data: {"n": 1', [], 1, None),
        (b'id: 7\ndata: a\n\ndata: {"n": 1}\nid: 1', ["a"], 0, "7"),
        (b'{"hello": 1}\n{"hello": 2}\n\ndata: a\n\n', ["a"], 2, None),
        (b'[1, "trade"]\n[keepalive]\n\ndata: a\n\n[2, "trade"]', ["a"], 2, None),
    ],
    ids=["whole", "cut off", "cut-off id", "bare JSON", "bare lists"],
)
@in_loop
async def test_malformed_event_is_delivered_counted_or_requested_again(stream, data, discarded, position, monkeypatch):
    counts = []
    monkeypatch.setattr(Counts, "discarded", lambda self, hold, detail, count: counts.append(count))
    async with serving(streams(b"retry: 100\n" + stream, then="ends"), streams()) as app:
        app.hold()
        await until(lambda: len(app.site.asked) == 2)

    assert (app.data, sum(counts)) == (data, discarded)
    assert app.sent("Last-Event-ID") == [None, position]


@in_loop
async def test_the_reconnection_time_also_applies_after_failures() -> None:
    async with serving(streams(b"retry: 200\ndata: a\n\n", then="breaks"), says(b"", 500), streams()) as app:
        app.hold()
        assert await app.failure() == (Condition.RETRYING, "connection lost: the response is incomplete or malformed")
        await until(lambda: len(app.site.asked) == 3)

    assert min(app.site.gaps_s) >= 0.2


@pytest.mark.parametrize("when_full", ["wait", "disconnect"])
@in_loop
async def test_events_received_before_the_connection_broke_are_delivered(when_full: str) -> None:
    async with serving(streams(b"data: 1\n\n", b"data: 2\n\n", b"data: 3\n\n", then="breaks"), streams()) as app:
        app.react = lambda event: until(lambda: context_of(event.hold).connection.is_lost)
        app.hold(when_full=when_full)
        await until(lambda: len(app.site.asked) == 2)

    assert app.data == ["1", "2", "3"]


@in_loop
async def test_a_malformed_chunk_ends_the_connection_without_an_idle_timeout() -> None:
    async with site() as at:

        async def reply(request: web.Request) -> web.StreamResponse:
            response = await streams(b"data: a\n\n", then="ends")(request)
            await until(lambda: app.data)
            request.transport.write(b"no chunk size\r\n")
            await asyncio.Event().wait()
            return response

        at.answer, app = in_turn(reply, streams()), App(at)
        app.hold(idle_timeout="off")
        assert (await app.failure())[1] == "connection lost: the response is incomplete or malformed"
        await app.held.release()


@in_loop
async def test_lines_are_requested_with_post_and_resume_from_the_checkpoint_field() -> None:
    lines = streams(b'{"at": {"n": "a&1"}}\n\nnot json\n{}\n', then="breaks", content_type="application/x-ndjson")
    async with serving(lines, streams(content_type="application/json")) as app:
        fields = {"format": "ndjson", "checkpoint_field": "at.n", "checkpoint_start": "0"}
        app.hold("?after={checkpoint}", method="POST", body={"since": "{checkpoint}"}, **fields)
        await until(lambda: len(app.site.asked) == 2)

    assert app.data == [{"at": {"n": "a&1"}}, {}]
    assert [asked.body for asked in app.site.asked] == [b'{"since":"0"}', b'{"since":"a&1"}']
    assert [asked.query for asked in app.site.asked] == ["after=0", "after=a%261"]
    assert (app.sent("Last-Event-ID"), app.kind.counts.undecodable_messages) == ([None, None], 1)


@pytest.mark.parametrize("content_type", [SSE, "text/plain; charset=utf-8", "application/octet-stream", ""])
@in_loop
async def test_lines_are_read_whatever_their_content_type(content_type: str) -> None:
    async with serving(streams(b'{"n": 1}\n\n{"n": 2}\n\n', content_type=content_type)) as app:
        app.hold(format="ndjson")
        await until(lambda: len(app.data) == 2)

    assert app.data == [{"n": 1}, {"n": 2}]


@pytest.mark.parametrize("id", [b"a\x01b", b"x" * 5000])
@in_loop
async def test_an_id_that_cannot_be_sent_back_is_not_saved(id: bytes, caplog: pytest.LogCaptureFixture) -> None:
    async with serving(streams(b"id: 1\ndata: a\n\nid: %b\ndata: b\n\n" % id, then="breaks"), streams()) as app:
        app.hold()
        await until(lambda: len(app.site.asked) == 2)

    assert (app.data, app.sent("Last-Event-ID")) == (["a", "b"], [None, "1"])
    assert "cannot be saved" in caplog.text


@pytest.mark.costly
@in_loop
async def test_a_compressed_stream_is_delivered_as_it_arrives_and_max_size_stops_a_bomb() -> None:
    packer = zlib.compressobj(wbits=31)
    parts = (b"data: " + b"x" * 900_000 + b"\n\n", b"data: " + b"x" * 20_000_000)
    chunks = [packer.compress(part) + packer.flush(zlib.Z_SYNC_FLUSH) for part in parts]
    async with serving(streams(*chunks, Content_Encoding="gzip"), streams()) as app:
        app.hold()
        assert (await app.failure())[1] == "connection lost: an event is larger than max_size (1048576 bytes)"

    assert [*map(len, app.data)] == [900_000]


# --- the queue and the idle timeout ----------------------------------------------------------------------------------


@pytest.mark.parametrize("when_full", ["wait", "drop_oldest", "disconnect"])
@in_loop
async def test_a_fast_callback_gets_all_of_a_burst(when_full: str) -> None:
    async with serving(streams(b"".join(b"id: %d\ndata: %d\n\n" % (n, n) for n in range(5000)))) as app:
        app.hold(when_full=when_full, decode="json")
        await until(lambda: app.checkpoint == "4999")

    assert (app.data, len(app.site.asked)) == ([*range(5000)], 1)


@in_loop
async def test_drop_oldest_keeps_the_newest_events() -> None:
    async with serving(streams(b"data: 0\n\n", b"".join(b"data: %d\n\n" % n for n in range(1, 6)))) as app:
        app.react = lambda event: until(lambda: app.kind.counts.overflowed_messages == 3)
        app.hold(when_full="drop_oldest", queue=2)
        await until(lambda: "5" in app.data)

    assert app.data == ["0", "4", "5"]


@pytest.mark.slow
@pytest.mark.parametrize("when_full", ["wait", "drop_oldest"])
@in_loop
async def test_comments_reset_the_idle_timeout(when_full: str) -> None:
    async with serving(streams(*[b": ping\n"] * 120, b"data: last\n\n"), streams()) as app:
        app.hold(idle_timeout=1, when_full=when_full)
        assert (await app.failure())[1] == "connection lost: no message for 1 s"

    assert app.data == ["last"]


# --- responses that are no stream ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("answer", "fields", "condition", "detail"),
    [
        (says(b"", 204), {}, Condition.FAILED, "the server asks clients not to reconnect"),
        (says(b"", 410), {}, Condition.FAILED, "permanently gone"),
        (says(b"", 404), {}, Condition.RETRYING, "refused with HTTP status 404"),
        (says(b"", 429, Retry_After="60"), {}, Condition.RETRYING, "retrying after 60 s"),
        (says(b"<p>", Content_Type="text/html"), {}, Condition.RETRYING, "text/html, expected text/event-stream"),
        (says(b"<p>", Content_Type="text/html"), {"format": "ndjson"}, Condition.RETRYING, "expected lines of JSON"),
        (says(b"{}", Content_Type="application/x-ndjson"), {}, Condition.RETRYING, 'set format = "ndjson"'),
        (says(b"", 302, Location="/"), {}, Condition.RETRYING, "more than 10 redirects"),
    ],
)
@in_loop
async def test_a_response_that_is_no_stream_never_opens_the_resource(
    answer: Answer, fields: dict[str, Any], condition: Condition, detail: str
) -> None:
    async with serving(answer) as app:
        app.hold(**fields)
        found = await app.failure()

    assert found[0] is condition and detail in found[1]
    assert Condition.OPEN not in app.held.conditions


@in_loop
async def test_a_redirect_to_another_origin_gets_the_position_but_no_credentials() -> None:
    async with site() as other:
        other.answer = streams(b"data: a\n\n")
        async with serving(says(b"", 301, Location="/moved"), says(b"", 307, Location=other.url)) as app:
            app.hold(headers={"Authorization": "Bearer k", "X-Key": "k"}, checkpoint_start="5")
            await until(lambda: app.data == ["a"])

    assert app.sent("Authorization") == ["Bearer k"] * 2
    assert [other.asked[0].headers.get(name) for name in ("Authorization", "X-Key", "Last-Event-ID")] == [
        None,
        None,
        "5",
    ]


@in_loop
async def test_a_secret_that_the_server_echoes_is_redacted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FEED_KEY", "sesame-0123")
    async with serving(says(b"", Content_Type="sesame-0123")) as app:
        app.hold("?key={env:FEED_KEY}")
        assert "the content type is {env:FEED_KEY}," in (await app.failure())[1]

    assert app.site.asked[0].query == "key=sesame-0123"


@in_loop
async def test_the_stream_is_read_through_a_proxy() -> None:
    async with Proxy() as proxy, serving(streams(b"data: a\n\n")) as app:
        app.hold(proxy=f"socks5://127.0.0.1:{proxy.port}")
        await until(lambda: app.data == ["a"])

    assert len(proxy.asked) == 1


# --- hooks and reconnects --------------------------------------------------------------------------------------------


@in_loop
async def test_hook_wraps_each_connection_and_a_callback_can_request_a_reconnect() -> None:
    steps: list[object] = []

    async def login(connect: Connect) -> AsyncIterator[None]:
        steps.append(connect.rejected)
        connect.url += "private"
        connect.headers["Authorization"] = f"Bearer access-{len(app.site.asked)}"
        yield
        steps.append("closed")

    async def react(event: StreamEvent) -> None:
        if event.event == "auth_revoked":
            raise Reconnect("access-1 has expired")

    revoked = streams(b"id: 1\ndata: a\n\nid: 2\nevent: auth_revoked\ndata\n\ndata: dropped\n\n")
    async with serving(says(b"", 401), revoked, streams(b"data: b\n\n")) as app:
        app.react = react
        app.kind.hooks.register("login", login)
        app.hold(on_connect="login")
        await until(lambda: app.data == ["a", "", "b"])

    assert steps == [False, "closed", True, "closed", False, "closed"]
    assert app.sent("Authorization") == ["Bearer access-0", "Bearer access-1", "Bearer access-2"]
    assert (app.sent("Last-Event-ID"), app.site.asked[0].path) == ([None, None, "1"], "/private")
    assert (Condition.OPENING, "reconnecting: {on_connect} has expired") in app.held.told


@in_loop
async def test_a_connection_is_replaced_after_the_max_age_that_a_hook_sets() -> None:
    async def login(connect: Connect) -> None:
        connect.max_age = 0.05

    async with serving(streams()) as app:
        app.kind.hooks.register("login", login)
        app.hold(on_connect="login")
        await until(lambda: len(app.site.asked) >= 2)

    assert Condition.RETRYING not in app.held.conditions


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"url": "wss://feed.example"}, "url"),
        ({"url": "https://me:pw@feed.example"}, "url"),
        ({"body": "x"}, "body"),
        ({"checkpoint_field": "n"}, "checkpoint_field"),
        ({"checkpoint_start": [1]}, "checkpoint_start"),
        ({"on_message": "absent"}, "on_message"),
        ({"on_connect": "absent"}, "on_connect"),
        ({"tls_cert": "/client.pem"}, "tls_cert"),
    ],
)
def test_an_invalid_field_is_rejected(fields: dict[str, Any], field: str) -> None:
    async def login(connect: Connect) -> None: ...

    kind = App(Site(1)).kind
    kind.hooks.register("login", login)

    with pytest.raises(InvalidResource) as raised:
        kind.validate(HttpStream("r", **{"url": "https://feed.example", **fields}))

    assert raised.value.field == field


@pytest.mark.parametrize("coding", ["zstd", "BR", "gzip, br"])
@in_loop
async def test_unsupported_content_encoding_fails(coding: str) -> None:
    async with serving(streams(b"\x28\xb5\x2f\xfd", Content_Encoding=coding)) as app:
        app.hold()

        assert f"Content-Encoding {coding};" in (await app.failure())[1]
        assert Condition.OPEN not in app.held.conditions


@in_loop
async def test_content_encoding_that_is_no_compression_is_ignored() -> None:
    async with serving(streams(b"data: a\n\n", Content_Encoding="none")) as app:
        app.hold()

        await until(lambda: app.data == ["a"])


@pytest.mark.parametrize("half", [b'{"n": 2', b"12", b"half a li"])
@in_loop
async def test_truncated_last_line_is_not_delivered(half: bytes, caplog: pytest.LogCaptureFixture) -> None:
    ndjson = "application/x-ndjson"
    truncated, whole = (streams(body, then="ends", content_type=ndjson) for body in (b"1\n" + half, b'{"n": 2}'))
    async with serving(truncated, whole, says(b"known length", Content_Type=ndjson)) as app:
        app.hold(format="ndjson", decode="text")

        assert "in the middle of a line" in (await app.failure())[1]
        await until(lambda: app.data[:3] == ["1", '{"n": 2}', "known length"])
        assert caplog.text.count("in the middle of a line, which is not delivered") == 1


@in_loop
async def test_responses_that_were_closed_during_a_read_are_freed() -> None:
    responses = []

    async def reconnect(event: StreamEvent) -> None:
        session = context_of(event.hold).connection._connection
        responses.append(weakref.ref(session._response))
        if len(responses) < 2:
            asyncio.get_running_loop().call_soon(session.reconnect, "a test")

    async with serving(streams(b"retry: 1\ndata: a\n\n")) as app:
        app.react = reconnect
        app.hold()
        await until(lambda: len(responses) == 2)

    app.events.clear()  # each refers to its connection
    gc.collect()
    assert responses[0]() is None
