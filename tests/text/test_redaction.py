"""No part of a secret is shown: not when it is truncated, parsed as part of a URL, or echoed by a server."""

import asyncio
import json
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pydrm import Resource, Webhook
from pydrm.handlers.fields.secrets import read_reference
from pydrm.text.redaction import redact
from tests.sources.build import manager
from tests.support.waiting import until

KEY = "k7Hq2Lx9Vb4Nc8RtZw3Ym6Pd1Sf5Gj0A"
SECRET = "whsec_" + "a" * 32


def pieces_in(text: str) -> list[str]:
    return [KEY[at : at + 5] for at in range(len(KEY) - 4) if KEY[at : at + 5].lower() in text.lower()]


def test_truncation_never_leaks_part_of_a_secret() -> None:
    for most in range(60):
        assert redact(f"wrong key {KEY}!", {KEY: "{key}"}, most=most).rstrip(".!") in "wrong key {key}"


def test_every_run_of_twelve_characters_is_redacted() -> None:
    for start in range(len(KEY) - 11):
        assert redact(f"bad {KEY[start : start + 12]}!", {KEY: "{key}"}) == "bad {key}!"


@pytest.mark.parametrize(
    ("secret", "text", "shown"),
    [
        (KEY, f"bad key {KEY[:20]}...", "bad key {s}..."),
        ("a/b c", "GET /?k=a%2fb+c", "GET /?k={s}"),
        ("redis://:p%40ss@cache:6379/0", "cache:6379: no AUTH 'p@ss'", "cache:6379: no AUTH '{s}'"),
        ("wss://feed.example/?key=12345678", "feed.example: wrong key 12345678", "feed.example: wrong key {s}"),
        ("https://feed.example/x7?a=1", "https://feed.example/x7 answered 404", "{s} answered 404"),
    ],
)
def test_parts_of_a_secret_are_redacted_but_not_the_host(secret: str, text: str, shown: str) -> None:
    assert redact(text, {secret: "{s}"}) == shown


def ok(content: object, header: str = "X: y") -> bytes:
    body = json.dumps(content)
    return f"HTTP/1.1 200 OK\r\n{header}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}".encode()


def run(fields: Callable[[str], dict[str, Any]], response: bytes, caplog: pytest.LogCaptureFixture) -> str:
    """Hold a resource until it has a detail or a message, and return all that the node shows."""
    messages = []

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    async def scenario() -> str:
        drm = manager()

        @drm.on_message("m")
        async def on_message(message: object) -> None:
            messages.append(message)

        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server, drm:
            await drm.add(Resource("r", **fields(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")))
            if drm.get("r").kind == "webhook":
                await drm.publish("t", {})
            await until(lambda: messages or drm.resources()[0]["detail"])
            return f"{drm.resources()} {drm.status()} {messages}"

    with caplog.at_level(logging.DEBUG, "pydrm"):
        return asyncio.run(scenario()) + caplog.text


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    "url", [f"//:{KEY}/Q=@127.0.0.1:1/0", f"//127.0.0.1:1/{KEY}@127.0.0.1:1", f"//:[{KEY}]@127.0.0.1:1"]
)
@pytest.mark.parametrize(
    ("scheme", "fields"),
    [
        ("redis", {"kind": "redis_pubsub", "channels": ["c"]}),
        ("http", {"kind": "http_poll", "interval": 1}),
        ("http", {"kind": "source.http"}),
        ("ws", {"kind": "websocket"}),
    ],
)
def test_a_password_that_breaks_its_url_is_not_shown(
    url: str, scheme: str, fields: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    if scheme == "redis":
        pytest.importorskip("redis")
    monkeypatch.setenv("FEED_URL", f"{scheme}:{url}")

    assert not pieces_in(run(lambda _: {"url": "{env:FEED_URL}", **fields}, b"", caplog))


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    ("fields", "response"),
    [
        ({"kind": "source.http"}, ok({"error": "x" * 60 + KEY})),
        ({"kind": "source.http"}, ok([{"error": "x" * 60 + KEY}])),
        ({"kind": "source.http"}, ok([{"id": "a", "kind": "idle", "weight": KEY}])),
        ({"kind": "source.http"}, ok([], f"Link: {'x' * 32}{KEY}")),
        ({"kind": "http_poll", "interval": 1, "on_change": "m"}, ok(1, f"Link: </?key={KEY}>")),
        (
            {"kind": "webhook", "topics": ["t"], "secret": SECRET, "allow": ["127.0.0.0/8"]},
            f"HTTP/1.1 200 OK\r\nEcho: {KEY}\r\nCut".encode(),
        ),
    ],
    ids=["no list", "no id", "invalid entry", "link", "message", "webhook"],
)
def test_a_key_that_the_server_echoes_is_not_shown(
    fields: Any, response: bytes, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("KEY", KEY)
    query = "" if fields["kind"] == "webhook" else "/?key={env:KEY}"

    shown = run(lambda url: {"url": url + query, "headers": {"X-Key": "{env:KEY}"}, **fields}, response, caplog)

    assert not pieces_in(shown)


def test_the_repr_of_a_resource_has_no_literal_secret() -> None:
    headers = {"Authorization": KEY}
    shown = repr(Webhook("w", url=f"https://a.example/{KEY}", topics=["t"], secret=f"whsec_{KEY}", headers=headers))

    assert "id='w'" in shown
    assert "'headers': ..." in shown
    assert not pieces_in(shown)


def test_spaces_in_a_secret_file_are_kept_with_one_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "key").write_text(f"{KEY} \n")

    assert [read_reference(f"file:{tmp_path}/key") for _ in range(2)] == [f"{KEY} "] * 2
    assert len(caplog.messages) == 1
    assert "ends with whitespace" in caplog.text
    assert not pieces_in(caplog.text)
