"""The fields of a websocket resource, checked and filled in."""

from typing import Any

import pytest
from websockets.uri import WebSocketURI, parse_uri

from pydrm.core.state.records.resource import Resource
from pydrm.errors import InvalidResource
from pydrm.handlers.websocket.endpoint import Endpoint, _parse
from pydrm.handlers.websocket.options import WebsocketOptions


def endpoint(id: str = "r1", **fields: Any) -> Endpoint:
    return Endpoint.of(Resource(id, kind="websocket", **{"url": "ws://x.example/", **fields}), node="a", token=7)


def test_a_url_alone_is_enough() -> None:
    assert endpoint(url="wss://x.example/feed?token={token}") == Endpoint(
        url="wss://x.example/feed?token=7",
        uri=WebSocketURI(True, "x.example", 443, "/feed", "token=7"),
        headers={},
        subscribe=(),
        unsubscribe=(),
        proxy=None,
        options=WebsocketOptions(
            subprotocols=(),
            on_message="",
            open_timeout_s=10.0,
            ping_interval_s=20.0,
            ping_timeout_s=20.0,
            idle_timeout_s=None,
            queue=16,
            when_full="wait",
            decodes=False,
            position=None,
            max_size=1024 * 1024,
            compresses=False,
            tls_ca="",
            on_connect="",
            max_age_s=None,
            text_ping="",
            text_ping_every_s=20.0,
            text_pongs=(),
        ),
    )


def test_a_password_in_the_url_is_not_remembered_for_others() -> None:
    """Origins are cached and shared by thousands of resources, but a rotated password must not be retained."""
    before = _parse.cache_info().currsize

    read = endpoint(url="wss://user:not-a-real-one@y.example:8443/feed")

    assert (read.uri.host, read.uri.port, read.uri.secure) == ("y.example", 8443, True)
    assert _parse.cache_info().currsize == before


def test_path_can_contain_url_delimiters() -> None:
    read = endpoint(url="ws://x.example:9000/stream/btc@trade?to=a@b://c")

    assert (read.uri.host, read.uri.port, read.uri.secure) == ("x.example", 9000, False)


def test_id_cannot_escape_its_url_component() -> None:
    assert endpoint("a/b?c d", url="ws://x.example/r/{id}").url == "ws://x.example/r/a%2Fb%3Fc%20d"


def test_non_ascii_character_leaves_the_rest_of_the_url_unchanged() -> None:
    uri = endpoint("w,b", url="ws://faß.example/ü/{id}?key=%2F").uri

    assert (uri.host, uri.path, uri.query) == ("xn--fa-hia.example", "/%C3%BC/w%2Cb", "key=%2F")


def test_other_fields_are_inserted_into_the_url_verbatim() -> None:
    assert endpoint(url="{base}/v1", base="ws://10.0.0.1:9000").url == "ws://10.0.0.1:9000/v1"


@pytest.mark.parametrize(
    ("subscribe", "sent"),
    [
        ("hello {id}", ("hello r1",)),
        ({"op": "sub", "args": ["{id}"]}, ('{"op":"sub","args":["r1"]}',)),
        (["one", {"two": "{token}"}, 3], ("one", '{"two":"7"}', "3")),
        ([["a list as one message"]], ('["a list as one message"]',)),
        ([], ()),
    ],
)
def test_each_item_of_subscribe_is_one_message(subscribe: Any, sent: tuple[str, ...]) -> None:
    assert endpoint(subscribe=subscribe).subscribe == sent


def test_headers_are_templates_too() -> None:
    assert endpoint(headers={"X-Token": "{token}"}).headers == {"X-Token": "7"}


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("url", None),
        ("url", 7),
        ("url", "http://x.example"),
        ("url", "ws://"),
        ("url", "ws://x.example:port/"),
        ("url", "ws://x.example/#part"),
        ("url", "ws://x.example/a b"),
        ("url", "ws://x.example/\r\nX: 1"),
        ("url", "ws://x.example/{unknown}"),
        ("headers", ["X"]),
        ("headers", {"X Y": "1"}),
        ("headers", {"X": 1}),
        ("headers", {"X": "1\r\nY: 2"}),
        ("headers", {"X": "{unknown}"}),
        ("subscribe", {"op": "{unknown}"}),
        ("subscribe", '{"op": 1}'),
        ("on_message", 7),
        ("on_message", ""),
        ("proxy", 7),
        ("proxy", "gopher://x.example"),
        ("open_timeout", 0),
        ("open_timeout", True),
        ("open_timeout", "10"),
        ("open_timeout", 301),
    ],
)
def test_invalid_field_is_named(field: str, value: Any) -> None:
    with pytest.raises(InvalidResource) as refused:
        endpoint(**{field: value})

    assert (refused.value.resource, refused.value.field) == ("r1", field)


def test_a_header_cannot_be_smuggled_in_by_the_value_of_a_field() -> None:
    with pytest.raises(InvalidResource, match="headers"):
        endpoint(headers={"X": "{name}"}, name="1\r\nY: 2")


@pytest.mark.parametrize(("value", "proxy"), [("env", True), ("http://p.example:3128", "http://p.example:3128")])
def test_a_proxy_is_used_only_if_the_resource_asks_for_one(value: str, proxy: str | bool) -> None:
    assert endpoint(proxy=value).proxy == proxy


# --- what a websocket may be told ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("subprotocols", "mqtt"),
        ("subprotocols", []),
        ("subprotocols", ["a b"]),
        ("ping_interval", 0),
        ("ping_interval", "never"),
        ("ping_timeout", -1),
        ("ping_timeout", True),
        ("idle_timeout", 0),
        ("idle_timeout", "1"),
        ("max_size", 0),
        ("max_size", 1.5),
        ("max_size", 2**40),
        ("queue", 0),
        ("queue", True),
        ("when_full", "panic"),
        ("when_full", ["wait"]),
        ("decode", "yaml"),
        ("decode", True),
        ("compression", "zstd"),
        ("tls_ca", "relative.pem"),
        ("tls_ca", 3),
        ("unsubscribe", "{unknown}"),
        ("checkpoint_field", "id"),  # without decode
        ("checkpoint_start", []),
    ],
)
def test_each_invalid_field_is_named(field: str, value: object) -> None:
    with pytest.raises(InvalidResource) as refused:
        endpoint(url="wss://x.example/", **{field: value})

    assert refused.value.field == field


@pytest.mark.parametrize("value", ["", "a..b", [], [True], {}, 3])
def test_invalid_checkpoint_field_path_is_rejected(value: object) -> None:
    with pytest.raises(InvalidResource) as refused:
        endpoint(url="wss://x.example/", decode="json", checkpoint_field=value)

    assert refused.value.field == "checkpoint_field"


def test_pings_and_pong_timeouts_can_be_disabled() -> None:
    options = endpoint(url="ws://x/", ping_interval="off", ping_timeout="off", idle_timeout="off").options

    assert (options.ping_interval_s, options.ping_timeout_s, options.idle_timeout_s) == (None, None, None)


def test_custom_ca_requires_tls() -> None:
    assert endpoint(url="wss://x/", tls_ca="/etc/ca.pem").options.tls_ca == "/etc/ca.pem"
    with pytest.raises(InvalidResource, match="wss"):
        endpoint(url="ws://x/", tls_ca="/etc/ca.pem")


@pytest.mark.parametrize(
    ("checkpoint", "shown"),
    [
        (None, "first"),
        ("a/b&c", "a%2Fb%26c"),
        (17, "17"),
        (b"raw", "raw"),
        ({"id": 3}, "%7B%22id%22%3A3%7D"),
    ],
)
def test_checkpoint_placeholder_cannot_escape_its_url_component(checkpoint: object, shown: str) -> None:
    subject = Resource("r1", kind="websocket", url="ws://x/?last={checkpoint}", checkpoint_start="first")

    assert Endpoint.of(subject, node="a", token=7, checkpoint=checkpoint).url == f"ws://x/?last={shown}"


def test_field_named_checkpoint_takes_precedence() -> None:
    assert endpoint(url="ws://x/?c={checkpoint}", checkpoint="mine").url == "ws://x/?c=mine"


@pytest.mark.parametrize(
    ("path", "message", "found"),
    [
        ("id", {"id": 3}, 3),
        ("data.0.id", {"data": [{"id": "x"}]}, "x"),
        ("data.-1", {"data": [1, 2]}, 2),
        (["a.b", 0], {"a.b": ["y"]}, "y"),
        ("id", {"id": True}, None),
        ("id", {"id": {}}, None),
        ("id", [1], None),
        ("data.9", {"data": [1]}, None),
        ("a.b", {"a": "text"}, None),
        ("id", None, None),
    ],
)
def test_position_is_extracted_from_a_message_if_present(path: object, message: object, found: object) -> None:
    position = endpoint(url="ws://x/", decode="json", checkpoint_field=path).options.position

    assert position is not None
    assert position.of(message) == found


def test_equal_option_values_of_different_types_are_distinguished() -> None:
    """True equals 1, and parsed options are cached across resources."""
    assert endpoint(ping_interval=1).options.ping_interval_s == 1.0
    with pytest.raises(InvalidResource):
        endpoint(ping_interval=True)
    assert endpoint(url="wss://x/", tls_ca="/ca.pem").options.tls_ca == "/ca.pem"
    with pytest.raises(InvalidResource):
        endpoint(url="ws://x/", tls_ca="/ca.pem")


@pytest.mark.parametrize(
    "url",
    [
        "ws://x.example",
        "ws://X.example:80/",
        "wss://[::1]:8443/a/b?c=d&e=?",
        "ws://x.example?a=b",
        "ws://x.example/?",
        "ws://x.example/a%20b?x=%3F",
        "ws://user:word@x.example/a",
        "ws://x.example/\u00fc?q=\u00fc",
        "ws://\u00fc.example/a",
    ],
)
def test_url_is_parsed_like_websockets_does(url: str) -> None:
    assert endpoint(url=url).uri == parse_uri(url)


@pytest.mark.parametrize(("checkpoint", "sent"), [(None, "null"), (7, "7"), (1.5, "1.5"), (str(2**70), str(2**70))])
def test_the_checkpoint_can_be_a_json_number(checkpoint: float | str | None, sent: str) -> None:
    resource = Resource("r", kind="websocket", url="ws://feed.example", subscribe={"since": "{number:checkpoint}"})

    assert Endpoint.of(resource, node="a", token=1, checkpoint=checkpoint).subscribe == (f'{{"since":{sent}}}',)


@pytest.mark.parametrize(
    ("subscribe", "error"),
    [({"since": "{number:checkpoint}"}, "requires a number"), ("since {number:checkpoint}", "inside a JSON object")],
)
def test_a_number_that_cannot_be_filled_in_is_rejected(subscribe: object, error: str) -> None:
    resource = Resource("r", kind="websocket", url="ws://feed.example", subscribe=subscribe, checkpoint_start="now")

    with pytest.raises(InvalidResource, match=error):
        Endpoint.of(resource, node="a", token=1)
