"""
Polls and HTTP sources against a model server: once it behaves again, what pydrm has seen equals what it has.

`PYDRM_SEEDS=1000-1199` runs other seeds. Only single requests are replaced, so redirects use the real code.
"""

import json
import os
from collections import Counter
from email.utils import formatdate
from hashlib import blake2b
from random import Random
from urllib.parse import parse_qsl, urlsplit

import pytest
from multidict import CIMultiDict

from pydrm import Resource
from pydrm.handlers.http.client import HttpClient
from pydrm.handlers.http.response import HttpResponse, RequestFailed
from pydrm.testing.simulation import SimulatedCluster

FIRST, LAST = (int(seed) for seed in os.environ.get("PYDRM_SEEDS", "0-5").split("-"))

INTERVAL_S = 0.25
# The number that the manual states.
POLLS_MAX = 10
PAGE = 3
CHANGES = ["grow", "shrink", "delete", "edit", "roll back"]
WEAK = ["weak etag", "last modified"]
CURSOR_LIFE_S = 2.5 * INTERVAL_S


class ListServer:
    """
    One list of rows (id, account), with the features that its seed selects.

    Attributes:
        history: Each version of the list.
        requests: For each client, the page and the status of its requests.
    """

    def __init__(self, random, now, **features):
        self.random, self.now = random, now
        self.paging = random.choice(["none", "link", "link", "link cursor", "body cursor"])
        self.format = "json" if self.paging == "body cursor" else random.choice(["json", "csv"])
        self.validator = random.choice(["etag", "etag", "etag", "none"])
        self.redirects = self.paging == "none" and random.random() < 0.6
        # Whether the first page has the version of the whole list.
        self.is_versioned = self.format == "json" and random.random() < 0.25
        self.has_length = random.random() < 0.4
        self.vanished = random.choice([404, 404, 200, 500])
        self.expired = random.choice([400, 410, 500])
        # A weak validator is that of the newest row. Only a poll with pages promises to notice what it misses.
        if self.paging != "none" and not self.is_versioned and random.random() < 0.5:
            self.validator = random.choice(WEAK)
        self.has_request_id = False
        self.__dict__.update(features)
        self.rows = [(f"c{number}", f"{number + 1}0001234") for number in range(random.choice([PAGE, PAGE, 5, 9]))]
        self.history, self.version, self.serial = [self.rows], 0, 100
        self.down_until = 0.0
        # The next request for a later page starts an outage of this length.
        self.outage_s = 0.0
        self.cuts = Counter()
        self.written_at = {}
        self.requests = {"poll": [], "source": []}

    def __repr__(self):
        names = ("paging", "format", "validator", "redirects", "is_versioned", "has_length", "vanished", "expired")
        return repr({name: getattr(self, name) for name in names})

    def change(self, how):
        rows, self.serial = [*self.rows], self.serial + 1
        if how == "roll back":
            self.version = self.random.randrange(len(self.history))
            self.rows = self.history[self.version]
            return
        if how == "grow":
            rows += [(f"c{self.serial}x{n}", f"{self.serial}0001234") for n in range(self.random.randint(1, 4))]
        elif how == "delete":
            del rows[1:2]
        elif how == "shrink":
            del rows[max(1, len(rows) - self.random.randint(1, 4)) :]
        else:
            index = self.random.randrange(len(rows))
            rows[index] = (rows[index][0], f"{self.serial}0001234")
        self.written_at |= {row: self.serial for row in rows if row not in self.rows}
        self.rows, self.version = rows, len(self.history)
        self.history.append(rows)

    def respond(self, client, url, headers):
        parts = urlsplit(url)
        page, _, issued = dict(parse_qsl(parts.query)).get("page", "0").partition("-")
        if self.outage_s and page != "0":
            self.down_until, self.outage_s = self.now() + self.outage_s, 0.0
        status, fields, body = self._respond(client, parts.path, int(page), issued, headers)
        if status != 302:
            self.requests[client].append((int(page), status))
        return HttpResponse(status, CIMultiDict(fields), body, url)

    def _respond(self, client, path, page, issued, headers):
        if self.now() < self.down_until:
            if self.random.random() < 0.5:
                raise RequestFailed("connection reset", sent=True)
            return 502, {}, b""
        if self.redirects and path == "/list":
            return 302, {"Location": f"/files/{self.version}"}, b""
        if issued and self.now() - int(issued) / 1000 > CURSOR_LIFE_S:
            return self.expired, {}, b""
        version = int(path.rpartition("/")[2]) if self.redirects else self.version
        rows, cursor = self.history[version], ""
        if self.paging != "none":
            if rows[(page + 1) * PAGE :]:
                cursor = f"{page + 1}-{int(self.now() * 1000)}" if "cursor" in self.paging else str(page + 1)
            rows = rows[page * PAGE : (page + 1) * PAGE]
            if not rows and self.vanished != 200:
                return self.vanished, {}, b""
        body = self._body(rows, page, cursor)
        fields = {"Content-Type": "text/csv" if self.format == "csv" else "application/json"}
        if self.validator == "etag":
            # Each file of a redirect is at its first revision.
            fields["ETag"] = '"1"' if self.redirects else f'"{blake2b(body, digest_size=8).hexdigest()}"'
            if headers.get("If-None-Match") == fields["ETag"]:
                return 304, {"ETag": fields["ETag"]}, b""
        if self.validator in WEAK:
            newest = max((self.written_at.get(row, 0) for row in rows), default=0)
            name, value = ("ETag", f'W/"{newest}"')
            if self.validator == "last modified":
                name, value = "Last-Modified", formatdate(newest, usegmt=True)
            fields[name] = value
            if value in (headers.get("If-None-Match"), headers.get("If-Modified-Since")):
                return 304, {name: value}, b""
        if cursor and self.paging != "body cursor":
            fields["Link"] = f'<?page={cursor}>; rel="next"'
        if self.has_length:
            fields["Content-Length"] = str(len(body))
        if self.cuts[client]:
            self.cuts[client] = 0
            if self.has_length:
                raise RequestFailed("the body is incomplete", sent=True)
            body = body[: self.random.randrange(len(body) // 2, len(body))]
        return 200, fields, body

    def _body(self, rows, page, cursor):
        if self.format == "csv":
            return "".join(f"{id},{account}\n" for id, account in [("id", "account"), *rows]).encode()
        content = {"data": [{"id": id, "account": int(account)} for id, account in rows]}
        if self.paging == "body cursor":
            content["next"] = cursor
        if self.is_versioned and not page:
            content["version"] = self.serial
        if self.has_request_id:
            content["request"] = self.random.random()
        return json.dumps(content).encode()


class Scenario:
    """
    A poll and a source of the same list, in a cluster of one voter and one other node.

    Attributes:
        pages: The rows that the poll has last reported for each page.
        responses: The rows of each call of its `on_response`, and whether that was the last page.
        reports: How often it has reported a page.
        opened: Each id and account with which a resource of the source was opened.
    """

    def __init__(self, seed, monkeypatch, **features):
        self.random = Random(seed)
        self.pages, self.reports, self.opened = {}, 0, []
        self.server = server = ListServer(self.random, lambda: self.cluster.scheduler.now, **features)
        self.responses = []
        self._hosts = {}
        send = HttpClient.send

        async def send_to_model(client, context, method, url, headers, body, **options):
            if options.get("redirects"):
                return await send(client, context, method, url, headers, body, **options)
            await self._hosts[context.node].clock.sleep(INTERVAL_S / 100)
            return server.respond(context.resource.id, url, headers)

        async def close(client):
            pass

        monkeypatch.setattr(HttpClient, "__init__", lambda client, *, route, **_: setattr(client, "route", route))
        monkeypatch.setattr(HttpClient, "send", send_to_model)
        monkeypatch.setattr(HttpClient, "close", close)
        self.cluster = SimulatedCluster(seed, nodes=1, workers=1, set_up=self._set_up)
        self.cluster.run(1)

    def __enter__(self):
        server = self.server
        common = {"url": "http://lists.example/list", "follow_redirects": server.redirects, "give_up_after": 0}
        if server.is_versioned:
            common["trust_first_page"] = True
        poll = {"on_change": "page", "decode": "json" if server.format == "json" else "text"}
        if server.paging != "none":
            poll["next_request"] = "next"
        if server.validator in WEAK and server.format == "json":
            poll["on_response"] = "response"
        source = {"next": "next", "cursor": "page"} if server.paging == "body cursor" else {}
        source |= {"defaults": {"kind": "customer"}, "max_shrink": 1}
        self.cluster.add(Resource("poll", kind="http_poll", interval=INTERVAL_S, **common, **poll), via="a")
        self.cluster.add(Resource("source", kind="source.http", poll=INTERVAL_S, **common, **source), via="a")
        self.cluster.run(1)
        return self

    def __exit__(self, *_):
        self.cluster.close()

    def _set_up(self, drm, host):
        self._hosts[host.name] = host
        drm._kinds.get("http_poll")._client_class = HttpClient
        host.clock.wall = lambda: 1_800_000_000.0 + host.scheduler.now

        @drm.handler("customer", guarded=True)
        async def customer(hold):
            self.opened.append((hold.resource.id, str(hold.resource.get("account"))))
            hold.ready()
            await host.clock.sleep(1e6)

        @drm.on_message("page")
        async def page(response):
            number = int(dict(parse_qsl(urlsplit(response.url).query)).get("page", "0").partition("-")[0])
            if self.server.format == "csv":
                self.pages[number] = [tuple(line.split(",")) for line in response.data.splitlines()[1:]]
            else:
                self.pages[number] = [(row["id"], str(row["account"])) for row in response.data["data"]]
            self.reports += 1

        @drm.on_message("response")
        async def on_response(response):
            if response.data is not None:
                rows = [(row["id"], str(row["account"])) for row in response.data["data"]]
                self.responses.append((rows, not await next_page(response)))

        @drm.on_message("next")
        async def next_page(response):
            if self.server.paging == "body cursor":
                return {"params": {"page": response.data["next"]}} if response.data["next"] else None
            return response.headers.get("Link", "").partition("<")[2].partition(">")[0] or None

    def disturb(self):
        random, server, cluster = self.random, self.server, self.cluster
        what = random.choice([*CHANGES, "grow", "cut", "cut", "outage", "move", "crash"])
        if what == "cut":
            # A source is safe from one cut-off response among two.
            self._run_until(lambda: not server.cuts["source"], INTERVAL_S)
            cluster.run(0.3 * INTERVAL_S)
            server.cuts.update(["poll", "source"])
            server.change("edit")
        elif what == "outage":
            server.outage_s = random.uniform(1, 4) * INTERVAL_S
            if server.paging == "none":
                server.down_until = cluster.scheduler.now + server.outage_s
        elif what == "move":
            cluster.move(random.choice(["poll", "source"]), random.choice(["a", "w1"]), via="a")
        elif what == "crash":
            cluster.kill("w1")
            cluster.run(0.5)
            cluster.start("w1")
        else:
            server.change(what)
        cluster.run(random.choice([0.02, 0.3, 1.2, 2.5]) * INTERVAL_S)

    def recover(self):
        """End all faults, and run until both clients have completed the stated number of polls, or they are right."""
        server = self.server
        server.outage_s = 0.0
        server.cuts.clear()
        self.cluster.run(max(0, server.down_until - self.cluster.scheduler.now))
        for requests in server.requests.values():
            requests.clear()
        is_right = {"poll": lambda: self.polled == server.rows, "source": lambda: self.listed == sorted(server.rows)}
        for client, check in is_right.items():
            # The limit covers a backoff, and a poll that never asks for the first page again.
            self._run_until(lambda: check() or self.polls(client) > POLLS_MAX, 60)  # noqa: B023 (called at once)

    def change_between_polls(self, how):
        def is_quiet():
            before = sum(map(len, self.server.requests.values()))
            self.cluster.run(INTERVAL_S / 20)
            return before == sum(map(len, self.server.requests.values()))

        self._run_until(is_quiet, 10)
        self.server.change(how)

    def polls(self, client):
        return sum(page == 0 for page, _ in self.server.requests[client])

    @property
    def polled(self):
        count = 1 if self.server.paging == "none" else -(-len(self.server.rows) // PAGE)
        return [row for number in range(count) for row in self.pages.get(number, ())]

    @property
    def listed(self):
        drm = self.cluster.nodes["a"].manager
        resources = (drm.get(id) for id in drm._running().engine.state.ownership.owned_by("source"))
        return sorted((one.id, str(one.get("account"))) for one in resources if one is not None)

    def _run_until(self, condition, seconds):
        end = self.cluster.scheduler.now + seconds
        while not condition() and self.cluster.scheduler.now < end:
            self.cluster.run(INTERVAL_S / 10)


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_lists_are_up_to_date_within_ten_polls(seed, monkeypatch):
    with Scenario(seed, monkeypatch) as scenario:
        server = scenario.server
        for _ in range(3):
            for _ in range(scenario.random.randint(1, 4)):
                scenario.disturb()
            scenario.recover()

            assert scenario.polled == server.rows, f"the poll is stale: {server} {server.requests['poll'][-5:]}"
            assert scenario.listed == sorted(server.rows), f"the source is stale: {server}"
        assert set(scenario.opened) <= {row for rows in server.history for row in rows}, f"a row was cut off: {server}"
        assert scenario.cluster.scheduler.errors == []


STEADY = {"format": "json", "validator": "etag", "redirects": False, "is_versioned": False, "has_length": True}


def statuses_of_ten_polls(scenario):
    """Grow the list to 30 pages, and count the responses of ten polls without a change."""
    server = scenario.server
    server.rows = [(f"c{number}", "1") for number in range(30 * PAGE)]
    server.history, server.version, server.serial = [server.rows], 0, 0
    scenario.recover()
    scenario.cluster.run(4 * INTERVAL_S)
    scenario.recover()
    reports = scenario.reports
    scenario._run_until(lambda: min(map(scenario.polls, server.requests)) > 10, 30)
    assert scenario.reports == reports
    counts = {}
    for client, requests in server.requests.items():
        starts = [index for index, (page, _) in enumerate(requests) if page == 0]
        counts[client] = Counter(status for _, status in requests[starts[0] : starts[10]])
    return counts


@pytest.mark.parametrize("validator", ["etag", "last modified"])
def test_unchanged_pages_are_requested_conditionally(validator, monkeypatch):
    with Scenario(1, monkeypatch, paging="link", **STEADY | {"validator": validator}) as scenario:
        counts = statuses_of_ten_polls(scenario)

    # The last page of each poll, and all pages of the tenth.
    assert counts["poll"] == counts["source"] == {200: 9 + 30, 304: 9 * 29}


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_weak_validators_never_produce_a_list_that_did_not_exist(seed, monkeypatch):
    with Scenario(seed, monkeypatch, paging="link", **STEADY | {"validator": WEAK[seed % 2]}) as scenario:
        server = scenario.server
        for how in ["grow", "grow", "delete", *scenario.random.choices(CHANGES, k=3)]:
            scenario.change_between_polls(how)
            scenario.cluster.run(2.5 * INTERVAL_S)

            assert scenario.listed in map(sorted, server.history)

    joined = []
    assert scenario.responses
    for rows, is_last in scenario.responses:
        joined += rows
        if is_last:
            assert joined in server.history
            joined = []


@pytest.mark.parametrize("client", ["poll", "source"])
def test_entry_that_a_change_during_a_pass_hides_is_found_by_the_next_pass(client, monkeypatch):
    with Scenario(1, monkeypatch, paging="link", **STEADY | {"validator": "last modified"}) as scenario:
        server, respond = scenario.server, scenario.server._respond
        server.rows = server.history[0] = [(f"c{number}", "1") for number in range(8)]

        def delete_after_a_full_first_page(name, *request):
            if name == client and server.requests[client][-1:] == [(0, 200)] and not server.version:
                server.change("delete")
            return respond(name, *request)

        server._respond = delete_after_a_full_first_page
        scenario._run_until(lambda: server.version, 10)
        scenario.cluster.run(2 * INTERVAL_S)

        assert (scenario.polled if client == "poll" else scenario.listed) == server.history[1]


def test_request_id_in_the_body_does_not_make_a_source_fetch_every_page(monkeypatch):
    features = STEADY | {"validator": "weak etag", "has_request_id": True}
    with Scenario(1, monkeypatch, paging="link", **features) as scenario:
        scenario.server.change("grow")
        scenario.cluster.run(24 * INTERVAL_S)

    first_pages = [status for page, status in scenario.server.requests["source"] if page == 0]
    assert Counter(first_pages[-10:]) == {200: 1, 304: 9}


def test_validators_of_a_cut_off_page_are_not_used(monkeypatch):
    with Scenario(1, monkeypatch, paging="link", **STEADY | {"format": "csv", "has_length": False}) as scenario:
        server = scenario.server
        scenario.change_between_polls("grow")
        server.rows[0] = ("c0", "1")
        server.cuts.update(["poll", "source"])
        scenario.cluster.run(2.5 * INTERVAL_S)

        assert server.cuts.total() == 0
        assert (scenario.polled, scenario.listed) == (server.rows, sorted(server.rows))


def test_trust_first_page_needs_one_request_per_poll(monkeypatch):
    with Scenario(1, monkeypatch, paging="link", **STEADY | {"is_versioned": True}) as scenario:
        counts = statuses_of_ten_polls(scenario)

    assert counts["poll"] == counts["source"] == {304: 10}


def test_a_cut_off_response_removes_nothing(monkeypatch):
    features = STEADY | {"format": "csv", "validator": "none", "has_length": False}
    with Scenario(1, monkeypatch, paging="none", **features) as scenario:
        opened = [*scenario.opened]
        for _ in range(5):
            scenario.server.cuts["source"] = 1
            scenario.cluster.run(3 * INTERVAL_S)

        assert scenario.opened == opened
        assert scenario.listed == scenario.server.rows


@pytest.mark.parametrize("client", ["poll", "source"])
def test_reconnect_finds_the_page_after_a_full_one_at_once(client, monkeypatch):
    with Scenario(1, monkeypatch, paging="link", **STEADY) as scenario:
        server, cluster = scenario.server, scenario.cluster
        server.rows = server.history[0] = server.rows[:PAGE]
        cluster.run(13 * INTERVAL_S)
        server.change("grow")
        server.requests[client].clear()

        cluster._send("a", "reconnect", lambda drm: drm.reconnect(client))
        cluster.run(INTERVAL_S / 2)

        assert (1, 200) in server.requests[client]


def test_failures_have_the_origin_and_a_safe_cause(monkeypatch):
    with Scenario(1, monkeypatch, paging="link", **STEADY) as scenario:
        scenario.server._respond = lambda *_: (404, {}, b"")
        scenario.cluster.run(3)

        rows = [scenario.cluster.nodes["a"].manager.resource(id) for id in ("poll", "source")]

    assert [(row["origin"], row["cause"]) for row in rows] == [
        ("third_party", "the server responded with HTTP 404")
    ] * 2
