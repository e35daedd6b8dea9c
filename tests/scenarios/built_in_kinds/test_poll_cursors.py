"""What a move or a change of the definition does to a poll's cursor. Judged by the requests that servers get."""

import asyncio
import json

import pytest
from aiohttp import web

from pydrm import HttpPoll
from pydrm.agent.handles.parts.position import Position
from pydrm.handlers.http_poll.position import PollPosition, following
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow

cursors = pytest.mark.parametrize("cursor", ["params", "link"])


class Feed:
    """
    A feed of three items at every path. The poll's `next_request` is "params" or "link".

    Attributes:
        asked: The host, the path with its query, and the header Key of each request in the last seconds.
        status: That of the responses.
    """

    def __init__(self):
        self.asked, self.items, self.status = [], [], 200

    async def respond(self, request):
        self.asked.append((request.host, request.rel_url.path_qs, request.headers.get("Key")))
        since = int(request.query.get("since", 0))
        data = {"items": [1, 2, 3][since:], "link": f"http://{request.host}{request.path}?since="}
        return web.json_response(data, status=self.status)

    def register(self, drm):
        @drm.on_message("params")
        async def params(response):
            self.items += response.data["items"]
            return {"params": {"since": 3}, "later": True}

        @drm.on_message("link")
        async def link(response):
            self.items += response.data["items"]
            return {"url": f"{response.data['link']}3", "later": True}

        @drm.on_message("ignore")
        async def ignore(response):
            pass

        @drm.on_request("key")
        async def key(request):
            request.headers["Key"] = request.resource["key"]

    async def poll(self, drm, url, cursor="params", *, fields=None, **values):
        fields = {"url": url, "interval": 1, "decode": "json", "next_request": cursor, **(fields or {})}
        await drm.add(HttpPoll("feed", on_change="ignore", address_guard=False, values=values, **fields))
        await self.watch(fields["interval"])

    async def watch(self, interval=1):
        await asyncio.sleep(2 * interval)
        self.asked.clear()
        await asyncio.sleep(3 * interval)


async def as_saved_by_0_9_1(drm, **changes):
    """Pause the poll, and replace its position with one that has no `filled`."""
    await drm.pause("feed")
    await asyncio.sleep(2)
    position = {name: value for name, value in drm.get_checkpoint("feed").items() if name != "filled"}
    await drm.set_checkpoint("feed", position | changes)


def link_to(host, since):
    return json.dumps([f"http://{host}/delta?since={since}", {}])


@cursors
@pytest.mark.parametrize(("changed", "interval"), [("host", 1), ("key", 1), ("key", 5)])
@with_cluster
async def test_changed_value_keeps_the_cursor_with_one_warning(cluster, cursor, changed, interval):
    feed, url, fields = Feed(), "http://{host}/bot{key}/updates", {"interval": interval}
    drm = await cluster.start_node(feed.register)
    values = {"host": await cluster.serve_http(feed.respond), "key": "old"}
    await feed.poll(drm, url, cursor, fields=fields, **values)
    await feed.poll(drm, url, cursor, fields=fields, unused=1, **values)
    assert not cluster.records

    values[changed] = "new" if changed == "key" else await cluster.serve_http(feed.respond)
    await feed.poll(drm, url, cursor, fields=fields, **values)
    await feed.poll(drm, url, cursor, fields=fields, unused=2, **values)

    assert set(feed.asked) == {(values["host"], f"/bot{values['key']}/updates?since=3", None)}
    assert feed.items == [1, 2, 3]
    [warning] = cluster.logged("stream.position_kept")
    assert "pydrm checkpoint feed --clear" in warning
    assert ("the saved link keeps its query" in warning) == (cursor == "link")


@pytest.mark.parametrize("change", ["value", "value and method", "file"])
@with_cluster
async def test_link_gets_the_current_key_and_keeps_its_cursor(cluster, change, tmp_path):
    async def follow(response):
        return {"url": f"/delta?page_token=3&since=0&api_key={response.url.rpartition('=')[2]}", "later": True}

    feed, file = Feed(), tmp_path / "key"
    file.write_text("old")
    drm = await cluster.start_node(
        lambda drm: (feed.register(drm), drm.on_message("follow")(follow)), readable_directories=[str(tmp_path)]
    )
    url = "http://{host}/?page_token={first}&since={first}&api_key=" + (
        f"{{file:{file}}}" if change == "file" else "{key}"
    )
    await feed.poll(drm, url, "follow", host=await cluster.serve_http(feed.respond), key="old", first=0)
    await drm.pause("feed")
    await feed.watch()

    file.write_text("new")
    host, fields = await cluster.serve_http(feed.respond), {"method": "POST" if "method" in change else "GET"}
    await feed.poll(drm, url, "follow", fields=fields, host=host, key="new", first=1)
    await drm.resume("feed")
    await asyncio.sleep(5)

    assert set(feed.asked) == {(host, "/delta?page_token=3&since=0&api_key=new", None)}


@pytest.mark.parametrize(
    ("link", "key", "sent"),
    [
        ("?key=a%2Db&x=%7e", "a-b", "?key=a%2Db&x=%7e"),
        ("?key=a%2Db&x=%7e", "c", "?key=c&x=%7e"),
        ("?key=other", "c", "?key=other"),
        ("?key=a-b&x=1", "c" * 3000, "?key=a-b&x=1"),
    ],
    ids=["unchanged", "rotated", "not repeated", "too long"],
)
def test_only_a_repeated_key_is_replaced_in_a_link(link, key, sent):
    old, new = "https://x.example/?key=a-b", f"https://x.example/?key={key}"
    saved = PollPosition("d", 0.0, 0.0, target=following(link, old).target).to_json(old)

    assert json.loads(PollPosition.read(saved).adapted(new, "").target) == [sent, {}]


@pytest.mark.parametrize("body", ["{account}", {"of": ["{field:account}"]}, {"of": "{number:account}"}])
@with_cluster
async def test_changed_value_in_the_body_is_logged_once_although_the_poll_fails(cluster, body):
    feed, fields = Feed(), {"method": "POST", "body": body}
    drm, url = await cluster.start_node(feed.register), f"http://{await cluster.serve_http(feed.respond)}/"
    await feed.poll(drm, url, fields=fields, account=1)

    feed.status = 500
    await feed.poll(drm, url, fields=fields, account=2)

    assert {path for _, path, _ in feed.asked} == {"/?since=3"}
    assert len(cluster.logged("stream.position_kept")) == 1


@pytest.mark.parametrize(
    ("cursor", "edit", "is_kept"),
    [
        ("params", {"url": "http://{host}/?limit=200"}, True),
        ("params", {"method": "POST"}, True),
        ("params", {"body": "new"}, True),
        ("params", {"next_request": "link"}, True),
        ("link", {"method": "POST"}, True),
        ("params", {"url": "http://{host}/bob?limit=100"}, True),
        ("link", {"url": "http://{host}/?limit=200"}, False),
    ],
    ids=str,
)
@with_cluster
async def test_edited_request_keeps_the_cursor_unless_that_belongs_to_the_former_url(cluster, cursor, edit, is_kept):
    feed, fields = Feed(), {"url": "http://{host}/?limit=100", "method": "POST" if "body" in edit else "GET"}
    drm, host = await cluster.start_node(feed.register), await cluster.serve_http(feed.respond)

    for number, one in enumerate([fields, fields | edit, fields | edit]):
        await feed.poll(drm, "", cursor, fields=one, host=host, unused=number)

    assert feed.items == [1, 2, 3] * (1 if is_kept else 2)
    assert [one.event_name for one in cluster.records] == ["stream.position_kept" if is_kept else "poll.restarted"]


class Versions:
    """An API that starts at the end of its feed without a cursor. If it *is_strict*, cursors are per version."""

    def __init__(self, *, is_strict):
        self.count, self.items, self._is_strict = 0, [], is_strict

    async def respond(self, request):
        version = request.path.strip("/")
        its_version, _, after = request.query.get("since", f"{version}-{self.count}").partition("-")
        if self._is_strict and its_version != version:
            return web.Response(status=400)
        return web.json_response({"items": [*range(int(after), self.count)], "last": f"{version}-{self.count}"})

    def register(self, drm):
        @drm.on_message("cursor")
        async def cursor(response):
            self.items += response.data["items"]
            return {"params": {"since": response.data["last"]}, "later": True, "keep": True}

    async def edit_while_items_arrive(self, cluster):
        drm, host = await cluster.start_node(self.register), await cluster.serve_http(self.respond)
        fields = {"interval": 60, "decode": "json", "next_request": "cursor"}
        await drm.add(HttpPoll("feed", url=f"http://{host}/v1", **fields))
        await asyncio.sleep(2)
        self.count += 5
        await drm.add(HttpPoll("feed", url=f"http://{host}/v2", **fields))
        await asyncio.sleep(10)
        return drm


@with_cluster
async def test_edited_path_loses_no_item_of_a_feed_that_starts_at_its_end(cluster):
    api = Versions(is_strict=False)

    await api.edit_while_items_arrive(cluster)

    assert api.items == [*range(5)]


@with_cluster
async def test_cursor_that_the_edited_path_rejects_is_shown_until_it_is_cleared(cluster):
    api = Versions(is_strict=True)
    drm = await api.edit_while_items_arrive(cluster)
    assert "pydrm checkpoint feed --clear" in drm.resource("feed")["detail"]

    await drm.clear_checkpoint("feed")
    await asyncio.sleep(5)
    api.count += 2
    await asyncio.sleep(130)

    assert api.items == [5, 6]


@pytest.mark.parametrize("cursor", [None, "params"])
@with_cluster
async def test_changes_are_not_logged_without_a_saved_cursor_in_use(cluster, cursor):
    async def load(hold):
        if cursor:
            hold.resume_from({"params": {"since": 3}})

    feed = Feed()
    drm = await cluster.start_node(lambda drm: (feed.register(drm), drm.on_assigned(load)))
    host = await cluster.serve_http(feed.respond)

    for path, account in [("{account}", "ann"), ("{account}", "bob"), ("cat", "bob")]:
        await feed.poll(drm, f"http://{host}/{path}", cursor, account=account)

    assert {path.partition("?")[0] for _, path, _ in feed.asked} == {"/cat"}
    assert not cluster.records


@pytest.mark.parametrize("change", ["value", "upgrade"])
@with_cluster
async def test_position_from_a_hook_replaces_a_cursor_that_would_be_saved_again(cluster, change):
    stored = [3]

    async def load(hold):
        hold.resume_from({"params": {"since": stored[-1]}})

    feed = Feed()
    drm = await cluster.start_node(lambda drm: (feed.register(drm), drm.on_assigned(load)))
    url = f"http://{await cluster.serve_http(feed.respond)}/{{account}}"
    await feed.poll(drm, url, account="ann")

    stored.append(1)
    if change == "value":
        await feed.poll(drm, url, account="bob")
    else:
        await as_saved_by_0_9_1(drm)
        await drm.resume("feed")
        await feed.watch()

    assert feed.items == [2, 3]


@with_cluster
async def test_validators_of_another_value_are_not_sent(cluster):
    """The first request after a change is unconditional anyway, so it fails here."""
    asked, feed = [], Feed()

    async def respond(request):
        asked.append((request.path, request.headers.get("If-None-Match")))
        return web.json_response({}, headers={"ETag": '"1"'}, status=500 if request.path == "/bob" else 200)

    drm, host = await cluster.start_node(feed.register), await cluster.serve_http(respond)
    for account in ("ann", "bob"):
        await feed.poll(drm, f"http://{host}/{{account}}", None, account=account)

    assert set(asked) == {("/ann", None), ("/ann", '"1"'), ("/bob", None)}
    assert asked.count(("/bob", None)) > 1


@cursors
@pytest.mark.parametrize("start", ["http://{node}.example/{node}", "{env:FEED_URL}"])
@with_cluster
async def test_host_that_differs_between_nodes_works_after_each_move(cluster, cursor, start, monkeypatch):
    """The server is a proxy too, so these host names need no DNS."""
    feed, fields = Feed(), {"headers": {"Key": "{node}"}}
    fields["proxy"] = f"http://{await cluster.serve_http(feed.respond)}"
    monkeypatch.setenv("FEED_URL", "http://a.example/a")
    _, drm = await cluster.start_pair(feed.register, readable_variables=["FEED_URL"])
    await feed.poll(drm, start + "/{account}", cursor, fields=fields, account="ann")
    await drm.uncordon("b")

    for node in "bab":
        monkeypatch.setenv("FEED_URL", f"http://{node}.example/{node}")
        await drm.move("feed", node)
        await feed.watch()
        assert set(feed.asked) == {(f"{node}.example", f"/{node}/ann?since=3", node)}

    assert feed.items == [1, 2, 3]
    assert not cluster.records


@pytest.mark.parametrize(
    "fields",
    [{"headers": {"Key": "{key}"}}, {"headers": {"Key": "{key}"}, "follow_redirects": True}, {"on_request": "key"}],
    ids=["header", "redirects", "hook"],
)
@with_cluster
async def test_former_host_gets_no_request_from_the_links_of_an_older_node(cluster, fields):
    """The later page has expired, so the poll also returns to its start."""
    asked, feed = [], Feed()

    async def respond(request):
        asked.append((request.host, request.path_qs, request.headers["Key"]))
        return web.Response(status=410) if request.query.get("since") == "9" else await feed.respond(request)

    drm = await cluster.start_node(feed.register)
    old, new = await cluster.serve_http(respond), await cluster.serve_http(respond)
    await feed.poll(drm, "http://{host}/", "link", fields=fields, host=old, key="old")
    await as_saved_by_0_9_1(drm, target=link_to(old, 9), start=link_to(old, 2), page=1, pages="p" * 8, seen="")
    asked.clear()

    await feed.poll(drm, "http://{host}/", "link", fields=fields, host=new, key="new")
    await drm.resume("feed")
    await feed.watch()

    assert list(dict.fromkeys(asked)) == [(new, f"/delta?since={since}", "new") for since in (9, 2, 3)]


@with_cluster
async def test_former_host_gets_no_credentials_through_a_redirect(cluster):
    feed, fields = Feed(), {"headers": {"Key": "{key}"}, "follow_redirects": True}
    drm, old = await cluster.start_node(feed.register), await cluster.serve_http(feed.respond)

    async def redirect(request):
        return web.Response(status=307, headers={"Location": f"http://{old}{request.path_qs}"})

    await feed.poll(drm, "http://{host}/", "link", fields=fields, host=old, key="old")
    await feed.poll(drm, "http://{host}/", "link", fields=fields, host=await cluster.serve_http(redirect), key="new")

    assert set(feed.asked) == {(old, "/?since=3", None)}


@pytest.mark.parametrize(("cursor", "saves"), [(None, 0), ("params", 1), ("link", 1)])
@with_cluster
async def test_upgrade_logs_nothing_and_only_saves_a_cursor_once(cluster, cursor, saves, monkeypatch):
    feed, noted, note = Feed(), [], Position.note
    drm, host = await cluster.start_node(feed.register), await cluster.serve_http(feed.respond)
    await feed.poll(drm, "http://{host}/delta", cursor, host=host)
    await as_saved_by_0_9_1(drm, **({"target": link_to(host, 3)} if cursor == "link" else {}))
    monkeypatch.setattr(Position, "note", lambda *given, **options: (noted.append(given[1]), note(*given, **options)))

    await drm.resume("feed")
    await feed.watch()

    assert feed.asked
    assert len(noted) == saves
    assert not cluster.records


@pytest.mark.parametrize(
    ("result", "problem"),
    [
        ({"params": {"since": None}, "later": True}, ""),
        ({"params": {"since": None, "limit": 5}, "later": True}, ""),
        ({"params": {"since": None, "limit": 6}, "later": True}, "params has None"),
        ({"params": {"since": None}}, "params has None"),
        ({"params": {"since": [4, 5]}, "later": True}, "params has a list"),
    ],
    ids=str,
)
@with_cluster
async def test_none_or_a_list_in_params_does_not_replace_the_cursor(cluster, result, problem, caplog):
    feed = Feed()

    async def cursor(response):
        return {"params": {"since": 3, "limit": 5}, "later": True} if response.data["items"] else result

    drm = await cluster.start_node(lambda drm: (feed.register(drm), drm.on_message("cursor")(cursor)))
    await feed.poll(drm, f"http://{await cluster.serve_http(feed.respond)}/", "cursor", fields={"interval": 4})

    assert {path for _, path, _ in feed.asked} == {"/?since=3&limit=5"}
    assert problem in caplog.text
    assert bool(cluster.records) == bool(problem)


@pytest.mark.parametrize(("params", "target"), [({}, ""), ({"limit": 5}, '["",{"limit":"5"}]')])
def test_feed_without_a_first_cursor_may_return_none_for_it(params, target):
    assert following({"params": {"since": None, **params}, "later": True}, "https://x.example/") == (
        target,
        True,
        False,
    )


def test_object_in_params_is_sent_as_json():
    follow = following({"params": {"key": {"id": 7}}}, "https://x.example/")

    assert json.loads(follow.target) == ["", {"key": '{"id": 7}'}]
