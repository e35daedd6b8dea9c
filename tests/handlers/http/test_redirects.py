"""The rules for redirects, and polls that follow them."""

import asyncio

import pytest
from aiohttp import web
from multidict import CIMultiDict

from pydrm import HttpPoll
from pydrm.handlers.http.conditional import url_digest
from pydrm.handlers.http.redirects import Request, follow_redirects, redirected
from pydrm.handlers.http.response import HttpResponse, RequestFailed
from pydrm.testing.held.handle import Held
from tests.handlers.holds import lone_context
from tests.handlers.http_poll.inbox import Inbox
from tests.handlers.http_server import says, site
from tests.support.waiting import until

HEADERS = {"Authorization": "Bearer k", "X-Key": "k", "Cookie": "k", "Host": "a.example", "accept": "*/*"}
GET = Request("GET", "https://a.example/feed?key=k", HEADERS)
POST = Request("POST", GET.url, {"X-Key": "k", "Content-Type": "text/plain"}, b"k")


def to(location: str, status: int = 307) -> HttpResponse:
    return HttpResponse(status, {"Location": location}, b"")


@pytest.mark.parametrize("location", ["/new", "new#top", "https://a.example/new", "http://a.example/new"])
def test_the_same_origin_gets_all_headers(location: str) -> None:
    assert redirected(GET, to(location)) == Request("GET", "https://a.example/new", HEADERS)


@pytest.mark.parametrize("location", ["//b.example/", "https://a.example:8443/", "https://www.a.example/"])
def test_another_origin_and_all_later_hops_get_no_credentials(location: str) -> None:
    away = redirected(GET, to(location))

    assert away.headers == redirected(away, to(GET.url)).headers == {"accept": "*/*"}


def test_only_307_and_308_repeat_a_post() -> None:
    assert [redirected(POST, to(GET.url, status)) for status in (307, 308)] == [POST] * 2
    assert [redirected(POST, to(GET.url, status)) for status in (301, 302, 303)] == [
        Request("GET", GET.url, {"X-Key": "k"})
    ] * 3


@pytest.mark.parametrize(
    ("request_", "location", "why"),
    [
        (GET, "http://b.example/?key=hush", "not encrypted"),
        (GET, "ftp://a.example/", "not a valid"),
        (GET, "https://[", "not a valid"),
        (GET, "https://me:hush@a.example/", "username or password"),
        (POST, "https://b.example/", "request body"),
        (GET, "https://b.example/", "client certificate"),
    ],
)
def test_an_unsafe_redirect_is_not_followed(request_: Request, location: str, why: str) -> None:
    with pytest.raises(RequestFailed, match=why) as raised:
        redirected(request_, to(location), has_certificate=True)

    assert "hush" not in str(raised.value)


def test_a_poll_names_the_target_and_follows_it_only_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FEED_KEY", "sesame-0123")

    async def scenario() -> None:
        async with site() as old, site() as new:

            async def feed(request: web.Request) -> web.Response:
                return web.Response(status=304 if "If-None-Match" in request.headers else 200, headers={"ETag": '"1"'})

            old.answer, new.answer = says(b"", 301, Location=f"{new.url}sesame-0123?sig=1"), feed
            inbox = Inbox()
            fields = {"url": old.url, "interval": 0.05, "headers": {"X-Key": "{env:FEED_KEY}"}}
            held = Held(inbox.kind, HttpPoll("r", **fields))
            await until(lambda: held.handle.detail)
            await held.release()
            assert f"change url to {new.url}{{env:FEED_KEY}}, or set follow_redirects" in held.handle.detail
            assert new.asked == []

            held = Held(inbox.kind, HttpPoll("r", follow_redirects=True, on_response="responses", **fields))
            await until(lambda: len(inbox.responses) >= 2)
            await held.release()
            assert [response.status for response in inbox.responses[:2]] == [200, 304]
            assert {asked.headers.get("X-Key") for asked in new.asked} == {None}

    asyncio.run(scenario())


def chain(request: Request, responses: list[HttpResponse], validated_at: str = "") -> list[dict[str, str]]:
    """Return the headers of each request of a chain of redirects."""
    sent = []

    async def send(hop: Request) -> HttpResponse:
        sent.append(dict(hop.headers))
        return responses[len(sent) - 1] if len(sent) <= len(responses) else HttpResponse(200, {}, b"")

    asyncio.run(follow_redirects(lone_context(), request, send, has_certificate=False, validated_at=validated_at))
    return sent


def sets(location: str, *cookies: str) -> HttpResponse:
    return HttpResponse(302, CIMultiDict([("Location", location), *(("Set-Cookie", one) for one in cookies)]), b"")


def test_cookies_return_only_to_the_origin_that_set_them() -> None:
    request = Request("GET", "https://a.example/", {"cookie": "own=1; visit=0"})
    responses = [
        sets("/", "visit=1; Path=/", "step=a; Expires=Wed, 21 Oct 2099 07:28:00 GMT", "no value", "bad=\x00"),
        sets("https://b.example/", "step=; Max-Age=0"),
        sets("/login", "other=2; Domain=example"),
        sets("https://a.example/"),
    ]

    assert chain(request, responses) == [
        {"cookie": "own=1; visit=0"},
        {"cookie": "own=1; visit=1; step=a"},
        {},
        {"Cookie": "other=2"},
        {"Cookie": "visit=1"},
    ]
    assert chain(request, [to("/")]) == [request.headers] * 2


@pytest.mark.parametrize(("supplier", "hop"), [("", 0), ("https://a.example/v1", 1), ("https://b.example/v1", 2)])
def test_validators_go_only_to_the_url_that_supplied_them(supplier: str, hop: int) -> None:
    request = Request("GET", "https://a.example/current", {"If-None-Match": '"1"', "if-modified-since": "then"})

    sent = chain(request, [to("/v1"), to("https://b.example/v1")], supplier and url_digest(supplier))

    assert sent == [request.headers if number == hop else {} for number in range(3)]


def test_websocket_is_never_redirected_to_an_unencrypted_url() -> None:
    request = Request("GET", "wss://a.example/", HEADERS)

    assert redirected(request, to("http://a.example/new")) == Request("GET", "wss://a.example/new", HEADERS)
    with pytest.raises(RequestFailed, match="not encrypted"):
        redirected(request, to("ws://b.example/"))


@pytest.mark.parametrize(
    ("attributes", "is_deleted"),
    [
        ("Expires=Thu, 01 Jan 1970 00:00:00 GMT", True),
        ("path=/; expires=Thu, 01-Jan-70 00:00:01 GMT", True),
        ("Max-Age=soon; Expires=Thu, 01 Jan 1970 00:00:00 GMT", True),
        ("Max-Age=-1; Expires=Wed, 21 Oct 2099 07:28:00 GMT", True),
        ("Max-Age=60; Expires=Thu, 01 Jan 1970 00:00:00 GMT", False),
        ("Expires=never", False),
    ],
)
def test_deleted_cookie_is_not_returned(attributes: str, is_deleted: bool) -> None:
    request = Request("GET", "https://a.example/", {"Cookie": "login=0"})

    sent = chain(request, [sets("/", "login=1"), sets("/", f"login=2; {attributes}")])

    assert sent[-1] == ({} if is_deleted else {"Cookie": "login=2"})


def test_cookie_expires_by_the_clock_of_its_server() -> None:
    response = sets("/", "login=1; Expires=Sat, 01 Jan 2000 00:01:00 GMT")
    response.headers["Date"] = "Sat, 01 Jan 2000 00:00:00 GMT"

    assert chain(Request("GET", "https://a.example/", {}), [response]) == [{}, {"Cookie": "login=1"}]
