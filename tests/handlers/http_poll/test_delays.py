"""How long a poll waits after its callback has failed, or its server has asked for a delay. In virtual time."""

import asyncio
from collections import Counter
from itertools import pairwise

import pytest
from aiohttp import web

from pydrm import HttpPoll, HttpSource, Permanent, Temporary
from tests.handlers.virtual_node import run

FEED = {"interval": 0.1, "decode": "json", "on_change": "store", "next_request": "next"}
DELAY = {"Retry-After": "600"}
QUOTA = {"X-RateLimit-Remaining": "0", "RateLimit-Reset": "600"}


def now():
    return asyncio.get_running_loop().time()


class Feed:
    """Has the updates 1 to 3, one per response, and then keeps each request open."""

    def __init__(self):
        self.offsets, self.stored = [], []
        self.errors = {}  # by callback, for update 2

    async def respond(self, request):
        self.offsets.append(offset := int(request.query.get("offset", 1)))
        if offset > 3:
            await asyncio.sleep(25)
        return web.json_response([offset] if offset <= 3 else [])

    async def add(self, drm, url, on_error="skip", *, later=True, **fields):
        def check(name, response):
            if response.data == [2] and name in self.errors:
                raise self.errors[name]("no")

        @drm.on_message("store", on_error=on_error)
        async def store(response):
            check("store", response)
            self.stored += response.data

        @drm.on_message("next", on_error=on_error)
        async def next_offset(response):
            check("next", response)
            return {"params": {"offset": response.data[0] + 1}, "later": later} if response.data else {"later": True}

        await drm.add(HttpPoll("r", url=url, **FEED | fields))


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    ("callback", "error", "on_error"),
    [
        ("store", OSError, "skip"),
        ("store", Permanent, "skip"),
        ("next", Permanent, "skip"),
        ("next", Permanent, "retry"),
    ],
)
def test_failed_callback_keeps_the_cursor_backs_off_and_shows_as_failing(callback, error, on_error):
    feed = Feed()
    feed.errors[callback] = error

    async def scenario(drm, url):
        await feed.add(drm, url, on_error)
        await asyncio.sleep(30)
        row = drm.resource("r")
        assert row["failing_since"]
        assert row["detail"].startswith(f"messages are not being handled: a callback raised {error.__name__}")
        assert set(feed.offsets[1:]) == {2}
        assert 8 < len(feed.offsets) < 30

        feed.errors.clear()
        await asyncio.sleep(5.5)
        assert (feed.stored[0], feed.stored[-2:], feed.offsets[-1]) == (1, [2, 3], 4)
        assert (drm.resource("r")["failing_since"], drm.resource("r")["detail"]) == (None, "")

    run(scenario, feed.respond)


def test_permanent_skips_the_response_of_a_retried_callback():
    feed = Feed()
    feed.errors["store"] = Permanent

    async def scenario(drm, url):
        await feed.add(drm, url, "retry")
        await asyncio.sleep(5)
        assert drm.resource("r")["failing_since"] is None

    run(scenario, feed.respond)

    assert (feed.offsets, feed.stored) == ([1, 2, 3, 4], [1, 3])


def test_return_to_the_first_page_does_not_reset_the_backoff():
    feed = Feed()
    feed.errors["store"] = OSError

    async def scenario(drm, url):
        await feed.add(drm, url, later=False)
        await asyncio.sleep(30)

    run(scenario, feed.respond)

    assert feed.offsets.count(1) > 1
    assert feed.offsets.count(2) < 30


@pytest.mark.parametrize("interval", [3, 20])
def test_failed_callback_never_makes_a_poll_faster(interval):
    times = []

    async def respond(request):
        times.append(now())
        return web.json_response([2])

    async def scenario(drm, url):
        (feed := Feed()).errors["store"] = Permanent
        await feed.add(drm, url, interval=interval)
        await asyncio.sleep(5 * interval)

    run(scenario, respond)

    assert min(later - earlier for earlier, later in pairwise(times)) > 0.85 * interval


def waits(status, headers, seconds, *, body=b"{}", error=None, **fields):
    """Return the waits between the requests of a poll, and the statuses that reached its callback."""
    times, statuses = [], []

    async def respond(request):
        times.append(now())
        return web.Response(status=status, headers=headers, body=body)

    async def scenario(drm, url):
        @drm.on_message("seen")
        async def seen(response):
            statuses.append(response.status)
            if error is not None:
                raise error

        await drm.add(HttpPoll("r", url=url, on_response="seen", **{"interval": 2} | fields))
        await asyncio.sleep(1)
        if headers.keys() & {"Retry-After", "X-Poll-Interval"}:
            await drm.reconnect("r")
        await asyncio.sleep(seconds)

    run(scenario, respond)
    return [later - earlier for earlier, later in pairwise(times)], statuses


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize(
    ("status", "headers", "fields", "wait_s"),
    [
        (200, {"Retry-After": "30"}, {"max_fresh": 0}, 30),
        (200, {"X-Poll-Interval": "30"}, {"max_fresh": 5}, 30),
        (202, {"Retry-After": "30"}, {"method": "POST"}, 30),
        (200, DELAY, {"max_wait": 30}, 30),
        (200, QUOTA, {}, 2),
        (200, {"Cache-Control": "max-age=30"}, {"method": "POST"}, 2),
        (200, {"Retry-After": "30"}, {"error": OSError()}, 30),
        (200, {"Retry-After": "30"}, {"error": Temporary("throttled", delay=1)}, 30),
        (403, QUOTA | {"RateLimit-Reset": "30"}, {"accept_statuses": [403]}, 30),
        (403, QUOTA, {"accept_statuses": [403], "max_wait": 30}, 30),
        (403, QUOTA | {"X-RateLimit-Remaining": "1"}, {"accept_statuses": [403]}, 2),
        (429, {"Retry-After": "30"}, {"accept_statuses": [429], "method": "POST"}, 30),
    ],
)
def test_usable_response_delays_the_next_poll_as_it_asks(status, headers, fields, wait_s):
    found, statuses = waits(status, headers, 1.2 * wait_s, **fields)

    assert (found, statuses) == ([pytest.approx(wait_s, rel=0.15)], [status] * 2)


@pytest.mark.parametrize(("status", "wait_s"), [(200, 20), (429, 40)])
def test_default_limit_of_a_delay_is_lower_for_a_success(status, wait_s, monkeypatch):
    monkeypatch.setattr("pydrm.handlers.http_poll.plan.FRESH_MAX_S", 20.0)

    found, _ = waits(status, {"Retry-After": "40"}, 1.2 * wait_s, accept_statuses=[429])

    assert found == [pytest.approx(wait_s, rel=0.1)]


@pytest.mark.costly
def test_ambiguous_delay_of_an_accepted_status_doubles(monkeypatch):
    monkeypatch.setattr("pydrm.handlers.http.rejection.DOUBTFUL_S", 10.0)

    found, _ = waits(429, {"X-RateLimit-Reset": "30"}, 65, accept_statuses=[429])

    assert found == pytest.approx([10, 20, 30], rel=0.1)


def test_success_that_cannot_be_decoded_keeps_its_delay():
    found, statuses = waits(202, {"Retry-After": "15"}, 17, body=b"", decode="json")

    assert (found, statuses) == ([pytest.approx(15, rel=0.1)], [])


@pytest.mark.parametrize("body", [b"", b"x" * 2000], ids=["readable", "too long"])
def test_accepted_status_delays_the_next_page_but_no_other_poll(body):
    requests = Counter()

    async def respond(request):
        requests[request.path] += 1
        return web.Response(status=429, headers=DELAY, body=body) if request.path == "/limited" else web.Response()

    async def scenario(drm, url):
        @drm.on_message("next")
        async def next_page(response):
            return "/later"

        fields = {"accept_statuses": [429], "next_request": "next", "max_bytes": 1000}
        await drm.add(
            HttpPoll("limited", url=f"{url}limited", interval=1, **fields), HttpPoll("r", url=url, interval=1)
        )
        await asyncio.sleep(15)
        detail = drm.resource("limited")["detail"]
        assert ("HTTP status 429: the body has more than 1000 bytes" if body else "as the server asks") in detail

    run(scenario, respond)

    assert (requests["/limited"], requests["/later"], requests["/"] > 12) == (1, 0, True)


PAGES = {
    "too long": b"Content-Length: 2000\r\n\r\n" + b"x" * 2000,
    "cut off": b"Content-Length: 100\r\n\r\nx",
    "endless": b"\r\nx",
    "malformed chunk": b"Transfer-Encoding: chunked\r\n\r\nzz\r\n",
    "malformed gzip": b"Content-Encoding: gzip\r\n\r\n\x1f\x8bxxxxxxxxxxxx",
}


@pytest.mark.sampled(every=11)
@pytest.mark.parametrize("page", PAGES)
@pytest.mark.parametrize("kind", ["poll", "accepting poll", "source"])
def test_unreadable_error_page_keeps_its_status_and_delay(kind, page):
    requests, responses = [], []

    async def respond(request):
        requests.append(request.path)
        request.transport.write(b"HTTP/1.1 429 No\r\nRetry-After: 600\r\n" + PAGES[page])
        await asyncio.sleep(5 if page == "endless" else 0.1)
        if request.transport is not None:
            request.transport.close()
        return web.Response()

    async def scenario(drm, url):
        @drm.on_message("seen")
        async def seen(response):
            responses.append(response)

        fields = {"url": url, "max_bytes": 1000, "timeout": 2}
        accepted = [429] if kind == "accepting poll" else None
        poll = HttpPoll("r", interval=1, on_response="seen", accept_statuses=accepted, **fields)
        await drm.add(HttpSource("r", poll=1, **fields) if kind == "source" else poll)
        await asyncio.sleep(15)
        assert drm.resource("r")["cause"] == "the server responded with HTTP 429"

    run(scenario, respond)

    assert (len(requests), responses) == (1, [])


@pytest.mark.parametrize(("method", "status", "polls"), [("GET", 200, 15), ("POST", 200, 15), ("POST", 202, 1)])
def test_poll_keeps_its_interval_if_every_response_announces_the_reset_of_its_quota(method, status, polls):
    requests = []

    async def respond(request):
        requests.append(request)
        return web.Response(status=status, headers=DELAY | QUOTA | {"X-RateLimit-Remaining": "9000"})

    async def scenario(drm, url):
        await drm.add(HttpPoll("r", url=url, method=method, interval=1))
        await asyncio.sleep(14.6)
        assert len(requests) == polls

    run(scenario, respond)
