"""An entry of a list cannot send the secrets of `defaults` to another server."""

from __future__ import annotations

from typing import Any

import pytest

from pydrm.sources.entries import SourceEntries
from tests.sources.test_entries import read

KEY = {"kind": "idle", "headers": {"X-Key": "{env:KEY}"}}

REDIRECTING = [
    ("ws://feed.example/{id}", {"proxy": "http://other.example"}),
    ("ws://feed.example/?key={env:KEY}", {"headers": {"host": "other.example"}}),
    ("ws://feed.example{path}", {"path": "@other.example/"}),
    ("ws://feed.example{path}", {"path": ".other.example/"}),
    ("ws://feed.example{field:path}", {"path": ".other.example"}),
    ("ws://feed.example{path}.json", {"path": "@other"}),
    ("ws://feed.example:80{path}", {"path": "81/"}),
    ("ws://10.0.0.1{path}", {"path": "1"}),
    ("ws://feed.example{id}", {"id": ".other.example"}),
    ("ws://feed.example{checkpoint}", {"checkpoint_start": ".other.example"}),
    ("ws://feed.example:{port}/", {"port": "80@other.example"}),
    ("ws://{region}.feed.example/", {"region": "other.example/"}),
    ("ws://{region}.feed.example/", {"region": "other.example#"}),
    ("redis+sentinel://{region}.feed.example/main", {"region": "other.example,eu"}),
    ("ws://{a}{b}.feed.example/", {"b": "/", "a": "other.example"}),
    ("ws://{user}:{env:KEY}@feed.example/", {"user": "other.example/"}),
    ("{scheme}://feed.example/", {"scheme": "ws://other.example/?"}),
    ("{env:BASE}{path}", {"path": "@other.example/"}),
    ("ws://{server}{path}", {"path": ".other.example"}),
]


def entries(url: str, entry: dict[str, Any], **options: Any) -> SourceEntries:
    return read({"id": "r", **entry}, defaults={**KEY, "url": url, "server": "feed.example"}, **options)


@pytest.mark.parametrize(("url", "entry"), REDIRECTING)
def test_an_entry_that_changes_the_server_is_rejected_unless_secrets_are_allowed(url: str, entry: Any) -> None:
    [why] = entries(url, entry).rejected

    assert f"field {next(iter(entry))!r}: would send the secrets in `defaults` to another server" in why
    assert not entries(url, entry, allow_secrets=True).rejected


@pytest.mark.parametrize(
    ("url", "entry"),
    [
        ("ws://feed.example/", {"url": "ws://other.example/"}),
        ("ws://{host}/feed", {"host": "other.example"}),
        ("ws://{server}:8080/feed", {"server": "other.example"}),
        ("ws://feed.{domain}/", {"domain": "example"}),
        ("ws://feed.example:{port}/", {"port": 81}),
        ("{base}/feed", {"base": "ws://other.example"}),
        ("{env:BASE}{symbol}", {"symbol": "btc"}),
    ],
)
def test_an_entry_may_choose_a_server_that_defaults_leaves_open_with_a_warning(url: str, entry: Any) -> None:
    made = entries(url, entry)

    assert list(made.definitions) == ["r"]
    assert f"with {next(iter(entry))!r} of 'r'; set allow_secrets" in made.warning
    assert not entries(url, entry, allow_secrets=True).warning


@pytest.mark.parametrize(
    ("url", "entry"),
    [
        ("ws://feed.example/{path}", {"path": "@other.example/"}),
        ("ws://feed.example{path}", {"path": "/a@b"}),
        ("ws://feed.example{path}.json", {"path": "/a"}),
        ("ws://feed.example{path}{more}", {"path": "/a", "more": "@b"}),
        ("ws://{region}.feed.example{path}", {"region": "eu", "path": "?a=1"}),
        ("ws://feed{number}:80/", {"number": 2}),
        ("{scheme}://feed.example/", {"scheme": "wss"}),
        ("{env:BASE}{path}", {"path": "/a"}),
        ("ws://feed.example/", {"proxy": "http://other.example", "headers": {}}),
    ],
)
def test_an_entry_that_leaves_the_server_alone_or_gets_no_secret_is_accepted(url: str, entry: Any) -> None:
    made = entries(url, entry)

    assert (list(made.definitions), made.warning) == (["r"], "")


def test_a_value_in_the_proxy_of_defaults_cannot_change_it_either() -> None:
    defaults = {**KEY, "url": "http://feed.example/", "proxy": "http://{zone}.proxy.example:3128"}

    made = read({"id": "a", "zone": "eu"}, {"id": "b", "zone": "other.example/"}, defaults=defaults)

    assert (list(made.definitions), list(made.spared)) == (["a"], ["b"])
