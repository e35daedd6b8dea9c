"""Which values choose the server of a URL, and which would change it."""

import pytest

from pydrm import InvalidResource, Resource, ResourceManager
from pydrm.handlers.fields.server import ChangesServer, fields_choosing_server


def feed(url, fields):
    return Resource(**{"id": "r", "kind": "websocket", "url": url, **fields})


@pytest.mark.parametrize(
    ("url", "fields"),
    [
        ("wss://feed.example{path}", {"path": ".other.example/"}),
        ("wss://feed.example{path}", {"path": ":x@other.example/"}),
        ("wss://feed.example{path}", {"path": ":8080/"}),
        ("wss://feed.co{path}", {"path": "m/"}),
        ("wss://feed{path}", {"path": "back/"}),
        ("wss://feed-{zone}/", {"zone": "eu.other.example"}),
        ("wss://feed.example:80{path}", {"path": "81/"}),
        ("wss://feed.example:{port}/", {"port": "80@other.example"}),
        ("wss://8.8.8.1{path}", {"path": "1"}),
        ("wss://feed.example{id}", {"id": ".other.example"}),
        ("wss://feed.example{checkpoint}", {"checkpoint_start": ".other.example"}),
        ("wss://{shop}.feed.example/", {"shop": "@a:b@other.example/"}),
        ("wss://{shop}.feed.example/", {"shop": "other.example\\"}),
        ("wss://{shop}api.feed.example/", {"shop": "other.example/"}),
        ("wss://api.shop.{zone}.feed.example/", {"zone": "/"}),
        ("wss://{user}:secret@feed.example/", {"user": "other.example/"}),
        ("{scheme}://feed.example/", {"scheme": "wss://other.example/?"}),
        ("{env:BASE}{path}", {"path": ".other.example/"}),
        ("{base}{path}", {"path": ".other.example/", "base": "wss://feed.example"}),
    ],
)
def test_add_and_a_source_reject_the_same_change(url, fields):
    resource, field = feed(url, fields), next(iter(fields))

    with pytest.raises(ChangesServer) as changes:
        fields_choosing_server(resource, "url", {})
    with pytest.raises(InvalidResource, match=r"field 'url': the value of \S+ would change the server"):
        ResourceManager(cluster="orders", node="a", readable_variables=["BASE"]).validate(resource)

    assert changes.value.field == field


@pytest.mark.parametrize(
    ("url", "fields", "choosing"),
    [
        ("{link}", {"link": "wss://a.example/?b=c"}, ["link"]),
        ("{base}{path}", {"base": "wss://a.example/", "path": "b.json"}, ["base"]),
        ("{base}feed.json", {"base": "wss://a.example/"}, ["base"]),
        ("wss://feed{suffix}/", {"suffix": "-staging"}, []),
        ("wss://{host}:{port}/", {"host": "a.example", "port": 81}, ["host", "port"]),
        ("wss://[{address}]:81/", {"address": "2001:4860::1"}, ["address"]),
        ("wss://{shop}.{domain}/", {"shop": "a", "domain": "b.example"}, ["domain"]),
        ("wss://{id}/", {"id": "a.example"}, ["id"]),
        ("{env:BASE}{symbol}", {"symbol": "btc"}, ["symbol"]),
        ("{env:BASE}{path}", {"path": "/a.json"}, []),
        ("wss://{shop}.feed.example/", {"shop": "a.b"}, []),
        ("wss://feed-{zone}:81/", {"zone": "eu"}, []),
        ("wss://feed{number}:81/", {"number": 2}, []),
        ("wss://feed.example{path}", {"path": "/a@b"}, []),
        ("wss://feed.example{path}.json", {"path": "/a"}, []),
        ("wss://{user}:secret@feed.example/", {"user": "ann@example.com"}, []),
        ("{scheme}://feed.example/", {"scheme": "wss"}, []),
    ],
)
def test_value_chooses_only_what_the_template_leaves_open(url, fields, choosing):
    resource = feed(url, fields)

    ResourceManager(cluster="orders", node="a", readable_variables=["BASE"]).validate(resource)

    assert fields_choosing_server(resource, "url", {}) == choosing


def test_trusted_value_counts_as_part_of_the_template():
    trusted = {"domain": ".feed.example"}

    assert fields_choosing_server(feed("wss://{shop}{domain}/", {"shop": "a", **trusted}), "url", trusted) == []
    with pytest.raises(ChangesServer):
        fields_choosing_server(feed("wss://{shop}{domain}/", {"shop": "other.example/", **trusted}), "url", trusted)


def test_each_sentinel_is_a_server():
    resource = feed("redis+sentinel://{first},b.example/main", {"first": "a.example:26379"})

    assert fields_choosing_server(resource, "url", {}) == ["first"]


@pytest.mark.parametrize("url", [None, 7, "wss://{unclosed/"])
def test_url_of_a_custom_kind_need_not_be_a_template(url):
    assert fields_choosing_server(feed(url, {"kind": "own"}), "url", {}) == []
