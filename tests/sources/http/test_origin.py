"""The http source against Debian's nginx: its requests, and the changes that follow."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from pydrm import Resource
from tests.sources.build import detail, entry, ids, manager, run_scenario, state, token
from tests.sources.nginx import Nginx
from tests.support.waiting import until


def source(nginx: Nginx, path: str = "list.json", **fields: Any) -> Resource:
    return Resource("feed", kind="source.http", url=nginx.url(path), **{"poll": 0.05, **fields})


@pytest.fixture
def always_conditional(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, ten short intervals may pass between any two fetches."""
    monkeypatch.setattr("pydrm.sources.http.origin.UNCONDITIONAL_INTERVAL", 100_000)


def test_listed_entries_are_added_and_missing_ones_removed() -> None:
    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2"), entry("r3")]})
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: ids(drm) == ["r1", "r2", "r3"])
                await until(lambda: state(drm) == "open")

                nginx.put({"data": [entry("r2"), entry("r3", color="red"), entry("r4")]})

                await until(lambda: ids(drm) == ["r2", "r3", "r4"])
                await until(lambda: drm.get("r3") == Resource("r3", kind="idle", color="red"))

    run_scenario(scenario)


def test_an_entry_that_did_not_change_keeps_its_holder_and_token() -> None:
    """Only what differs is handed over."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2")]})
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: state(drm, "r1") == state(drm, "r2") == "open")
                tokens = {view.resource: view.token for view in drm.assignments()}

                nginx.put({"data": [entry("r1"), entry("r2", color="red")]})
                await until(lambda: token(drm, "r2") != tokens["r2"])

                assert drm.get("r2") == Resource("r2", kind="idle", color="red")
                assert token(drm, "r1") == tokens["r1"]

    run_scenario(scenario)


@pytest.mark.usefixtures("always_conditional")
def test_list_is_fetched_with_a_conditional_request() -> None:
    """The validators are sent back as they were received, and the server does not send the list again."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1")]}, age_s=60)
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: len(nginx.requests()) >= 4)
                first, *others = nginx.requests()

        assert (first["status"], first["if_none_match"], first["if_modified_since"]) == (200, "", "")
        assert {request["status"] for request in others} == {304}
        assert all(request["if_none_match"].startswith('"') for request in others)
        assert all(request["if_modified_since"].endswith("GMT") for request in others)

    run_scenario(scenario)


@pytest.mark.usefixtures("always_conditional")
def test_list_modified_this_second_is_fetched_unconditionally() -> None:
    """Its validators have whole seconds, so the next change may have the same ones (RFC 9110, section 8.8.2.2)."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2")]})
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: ids(drm) == ["r1", "r2"])

                nginx.put({"data": [entry("r1"), entry("r3")]})

                await until(lambda: ids(drm) == ["r1", "r3"])

    run_scenario(scenario)


@pytest.mark.costly
@pytest.mark.usefixtures("always_conditional")
def test_next_holder_reuses_the_validators(tmp_path: Path) -> None:
    """The validators are in the checkpoint, so after a restart the list is not sent again."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1")]}, age_s=60)
            async with manager(data_dir=tmp_path / "a") as drm:
                await drm.add(source(nginx))
                await until(lambda: len(nginx.requests()) >= 3)
            before = len(nginx.requests())
            async with manager(data_dir=tmp_path / "a") as drm:
                await until(lambda: len(nginx.requests()) > before)
                assert nginx.requests()[before]["status"] == 304
                await until(lambda: state(drm) == "open")
                assert ids(drm) == ["r1"]

    run_scenario(scenario)


@pytest.mark.usefixtures("always_conditional")
def test_resource_removed_by_the_app_returns_even_if_the_list_is_unchanged() -> None:
    """A listed resource is still wanted, so the next request is unconditional."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2")]}, age_s=60)
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: ids(drm) == ["r1", "r2"] and 304 in [one["status"] for one in nginx.requests()])

                await drm.remove("r1")
                assert ids(drm) == ["r2"]

                await until(lambda: ids(drm) == ["r1", "r2"])

    run_scenario(scenario)


def test_resources_of_the_app_are_never_touched() -> None:
    """Neither if the list has the same id, nor if the list drops it. The source shows that the entry was ignored."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2", color="red")]})
            async with manager() as drm:
                mine = Resource("r2", kind="idle", color="blue")
                await drm.add(mine)
                await drm.add(source(nginx))

                await until(lambda: ids(drm) == ["r1", "r2"])
                await until(lambda: "1 belong to the app or to another source: 'r2'" in detail(drm))
                nginx.put({"data": [entry("r1")]})
                await until(lambda: detail(drm) == "")

                assert drm.get("r2") == mine
                assert state(drm) == "open"

    run_scenario(scenario)


def test_an_empty_list_changes_nothing_and_is_reported() -> None:
    """The Node.js original once dropped every resource and connection this way."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2")]})
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: state(drm) == "open")

                nginx.put({"data": []})
                await until(lambda: state(drm) == "retrying")

                assert "removals withheld: the list is empty, and allow_empty is not set" in detail(drm)
                assert ids(drm) == ["r1", "r2"]
                nginx.put({"data": [entry("r1"), entry("r3")]})
                await until(lambda: ids(drm) == ["r1", "r3"])
                await until(lambda: state(drm) == "open")

    run_scenario(scenario)


def test_empty_list_is_accepted_when_allowed() -> None:
    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2")]})
            async with manager() as drm:
                await drm.add(source(nginx, allow_empty=True))
                await until(lambda: ids(drm) == ["r1", "r2"])

                nginx.put({"data": []})

                await until(lambda: ids(drm) == [])

    run_scenario(scenario)


@pytest.mark.parametrize("max_shrink", [0.5, 0.8])
def test_a_list_that_shrinks_by_more_than_allowed_changes_nothing(max_shrink: float) -> None:
    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry(f"r{number}") for number in range(10)]})
            async with manager() as drm:
                await drm.add(source(nginx, max_shrink=max_shrink))
                await until(lambda: len(ids(drm)) == 10)

                nginx.put({"data": [entry("r0"), entry("r1"), entry("r2")]})

                if max_shrink == 0.8:
                    await until(lambda: len(ids(drm)) == 3)
                    return
                await until(lambda: state(drm) == "retrying")
                assert detail(drm) == (
                    "removals withheld: the list would remove 7 of 10 resources; max_shrink allows 50%; "
                    "to confirm them: pydrm refresh feed --force"
                )
                assert len(ids(drm)) == 10

    run_scenario(scenario)


def test_missing_entries_are_kept_when_configured() -> None:
    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2")]})
            async with manager() as drm:
                await drm.add(source(nginx, on_missing="keep"))
                await until(lambda: ids(drm) == ["r1", "r2"])

                nginx.put({"data": [entry("r3")]})

                await until(lambda: ids(drm) == ["r1", "r2", "r3"] and nginx.requests())
                nginx.put({"data": []}, age_s=60)
                await until(lambda: nginx.requests()[-1]["status"] == 304)
                assert (state(drm), ids(drm)) == ("open", ["r1", "r2", "r3"])

    run_scenario(scenario)


def test_a_server_that_is_down_changes_nothing_and_is_asked_again() -> None:
    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1")]})
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: state(drm) == "open")

                nginx.stop()
                await until(lambda: state(drm) == "retrying")
                assert "cannot be fetched: cannot connect to 127.0.0.1" in detail(drm)
                assert ids(drm) == ["r1"]
                nginx.start()
                nginx.put({"data": [entry("r1"), entry("r2")]})

                await until(lambda: ids(drm) == ["r1", "r2"])
                await until(lambda: state(drm) == "open")

    run_scenario(scenario)


def test_unreachable_source_shows_the_error_and_is_given_up_after_max_retry() -> None:
    """Then another node may try; with none left it is quarantined, and comes back by itself."""

    async def scenario() -> None:
        with Nginx() as nginx:
            async with manager(quarantine=0.2, give_up_after=1) as drm:
                await drm.add(source(nginx, max_retry=0.1))
                await until(lambda: state(drm) == "quarantined")
                assert "answered with status 404" in detail(drm)

                nginx.put({"data": [entry("r1")]})

                await until(lambda: ids(drm) == ["r1"])

    run_scenario(scenario)


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("<html>", "invalid JSON"),
        ('{"data": [{"id": "r1"', "invalid JSON"),
        ({"items": []}, "the content has no member 'data'"),
        ({"data": {"r1": {}}}, "member 'data' is not a list"),
        ({"data": [entry("r1")] * 20_000}, "more than 100000 (max_bytes)"),
    ],
)
def test_non_list_response_changes_nothing(content: Any, problem: str) -> None:
    """A partial list is never treated as complete."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1")]})
            async with manager() as drm:
                await drm.add(source(nginx, max_bytes=100_000))
                await until(lambda: state(drm) == "open")

                nginx.put(content)

                await until(lambda: problem in detail(drm))
                assert ids(drm) == ["r1"]

    run_scenario(scenario)


def test_list_is_read_from_the_configured_path_and_gets_defaults() -> None:
    """An entry's own fields override the defaults, and a numeric id becomes a string."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"result": {"items": [{"id": 1}, {"id": "2", "color": "red"}]}})
            defaults = {"kind": "idle", "color": "grey", "weight": 3}
            async with manager() as drm:
                await drm.add(source(nginx, list="result.items", defaults=defaults))
                await until(lambda: ids(drm) == ["1", "2"])

                assert drm.get("1") == Resource("1", kind="idle", color="grey", weight=3)
                assert drm.get("2") == Resource("2", kind="idle", color="red", weight=3)

    run_scenario(scenario)


def test_invalid_entry_affects_only_itself() -> None:
    """The resource under its id stays as it was, and the source shows the reason."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1"), entry("r2", color="red")]})
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: ids(drm) == ["r1", "r2"])

                nginx.put({"data": [entry("r1"), entry("r2", color=7), entry("r3")]})

                await until(lambda: ids(drm) == ["r1", "r2", "r3"])
                await until(lambda: "1 entry was skipped" in detail(drm))
                assert "resource 'r2', field 'color': must be a string" in detail(drm)
                assert (drm.get("r2") or {})["color"] == "red"
                assert state(drm) == "open"

    run_scenario(scenario)


def test_list_can_be_fetched_with_post() -> None:
    """With a body as JSON or as a string, and never conditionally, which POST does not support."""
    locations = """
        location = /query { proxy_pass http://127.0.0.1:PORT/answer; proxy_set_header X-Key $content_type; }
        location = /answer { error_page 405 =200 /list.json; return 405; }
    """

    async def scenario() -> None:
        with Nginx(locations) as nginx:
            nginx.put({"data": [entry("r1")]}, age_s=60)
            async with manager() as drm:
                await drm.add(source(nginx, "query", method="post", body={"filter": "{active}"}))
                await until(lambda: ids(drm) == ["r1"])
                await until(lambda: len(nginx.requests()) > 4)

                asked = [request for request in nginx.requests() if request["uri"] == "/query"]
                assert {(request["method"], request["body"], request["if_none_match"]) for request in asked} == {
                    ("POST", '{"filter": "{active}"}', "")
                }

    run_scenario(scenario)


@pytest.mark.costly
@pytest.mark.usefixtures("readable_secrets")
def test_headers_are_sent_and_secrets_are_read_on_the_holder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """No definition, status or log contains the secret."""
    monkeypatch.setenv("FEED_KEY", "s3cret-in-env")
    (tmp_path / "key").write_text("s3cret-in-file\n")
    caplog.set_level("DEBUG")

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1")]})
            async with manager() as drm:
                feed = source(
                    nginx,
                    f"list.json?key={{file:{tmp_path}/key}}",
                    headers={"X-Key": "{env:FEED_KEY}"},
                )
                await drm.add(feed)
                await until(lambda: ids(drm) == ["r1"] and nginx.requests())
                asked = nginx.requests()[0]
                assert (asked["uri"], asked["key"]) == ("/list.json?key=s3cret-in-file", "s3cret-in-env")
                nginx.remove()
                await until(lambda: "status 404" in detail(drm))

                shown = json.dumps([drm.status(), drm.resources(), (drm.get("feed") or feed).to_dict()])
                assert "s3cret" not in shown

    run_scenario(scenario)
    assert "s3cret" not in caplog.text


@pytest.mark.usefixtures("readable_secrets")
def test_secrets_in_a_path_or_echoed_by_the_server_are_redacted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FEED_KEY", "s3cret-in-env")

    async def scenario() -> None:
        with Nginx('location /echo { return 200 \'{"wrong": "$http_x_key"}\'; }') as nginx:
            async with manager() as drm:
                await drm.add(source(nginx, "{env:FEED_KEY}/list.json"))
                await until(lambda: "/{env:FEED_KEY}/list.json answered with status 404" in detail(drm))

                await drm.add(source(nginx, "echo", headers={"X-Key": "{env:FEED_KEY}"}))
                await until(lambda: "has no member 'data': {'wrong': '{env:FEED_KEY}'}" in detail(drm))

    run_scenario(scenario)


@pytest.mark.usefixtures("readable_secrets")
def test_missing_secret_is_named() -> None:
    async def scenario() -> None:
        with Nginx() as nginx:
            async with manager() as drm:
                await drm.add(source(nginx, headers={"X-Key": "{env:NO_SUCH_KEY}"}))

                await until(lambda: state(drm) == "retrying")
                assert detail(drm) == "cannot be fetched: {env:NO_SUCH_KEY} is not set, or is empty on this node"
                assert nginx.requests() == []

    run_scenario(scenario)


def test_entry_needs_permission_to_reference_secrets() -> None:
    """Otherwise the author of the list could have them sent to a server of their own."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1", color="{env:HOME}"), entry("r2")]})
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: ids(drm) == ["r2"])
                await until(lambda: "resource 'r1', field 'color': refers to a secret" in detail(drm))

                await drm.add(source(nginx, allow_secrets=True))
                await until(lambda: ids(drm) == ["r1", "r2"])

    run_scenario(scenario)


def test_pagination_follows_the_link_header() -> None:
    """RFC 8288: also without being asked to, because a part of a list would be taken for the whole."""
    locations = """
        location = /page1 { add_header Link '</page2>; rel="next", </page1>; rel="first"'; try_files /page1.json =404; }
        location = /page2 { add_header Link '<page3>; rel=next'; try_files /page2.json =404; }
        location = /page3 { try_files /page3.json =404; }
    """

    async def scenario() -> None:
        with Nginx(locations) as nginx:
            for page in (1, 2, 3):
                nginx.put([entry(f"r{page}")], f"page{page}.json")
            async with manager() as drm:
                await drm.add(source(nginx, "page1"))
                await until(lambda: ids(drm) == ["r1", "r2", "r3"])

                nginx.remove("page3.json")
                await until(lambda: "page3 answered with status 404" in detail(drm))
                assert ids(drm) == ["r1", "r2", "r3"]
                asked = {(request["uri"], request["if_none_match"]) for request in nginx.requests()}
                assert asked == {("/page1", ""), ("/page2", ""), ("/page3", "")}

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("headers", "problem"),
    [
        ("add_header Link 'page2; rel=next';", "malformed Link header"),
        ("add_header Content-Range 'items 0-0/2';", "returned a partial list"),
    ],
)
def test_possibly_partial_list_changes_nothing(headers: str, problem: str) -> None:
    async def scenario() -> None:
        with Nginx(f"location = /part {{ {headers} try_files /part.json =404; }}") as nginx:
            nginx.put([entry("r1")], "part.json")
            async with manager() as drm:
                await drm.add(source(nginx, "part"))

                await until(lambda: problem in detail(drm))
                assert ids(drm) == []

    run_scenario(scenario)


def test_pagination_follows_a_cursor_in_the_response() -> None:
    locations = """
        location = /list { try_files /page$arg_after.json =404; }
    """

    async def scenario() -> None:
        with Nginx(locations) as nginx:
            nginx.put({"data": [entry("r1")], "paging": {"next": "x y"}}, "page.json")
            nginx.put({"data": [entry("r2")], "paging": {"next": None}}, "pagex+y.json")
            async with manager() as drm:
                await drm.add(source(nginx, "list?size=1", next="paging.next", cursor="after"))

                await until(lambda: ids(drm) == ["r1", "r2"] and len(nginx.requests()) >= 2)
                assert [request["uri"] for request in nginx.requests()][:2] == [
                    "/list?size=1",
                    "/list?size=1&after=x+y",
                ]

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("following", "problem"),
    [
        ("/list.json", "was already fetched"),
        ("http://127.0.0.2/list", "the next page is on another server, at http://127.0.0.2/list"),
        ({"page": 2}, "invalid reference to the next page: {'page': 2}"),
    ],
)
def test_cyclic_or_cross_server_pagination_is_rejected(following: Any, problem: str) -> None:
    """The headers of this source are for its own server only."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry("r1")], "next": following})
            async with manager() as drm:
                await drm.add(source(nginx, next="next"))

                await until(lambda: problem in detail(drm))
                assert ids(drm) == []

    run_scenario(scenario)


def test_redirect_is_not_followed_and_its_target_is_reported() -> None:
    locations = "location = /old { return 302 http://127.0.0.2/new?token=s3cret; }"

    async def scenario() -> None:
        with Nginx(locations) as nginx:
            async with manager() as drm:
                await drm.add(source(nginx, "old"))

                await until(lambda: "status 302 and redirects to http://127.0.0.2/new, which" in detail(drm))
                assert "s3cret" not in detail(drm)

    run_scenario(scenario)


def test_server_rate_limit_is_honoured() -> None:
    """Retry-After, in seconds; a new definition does not wait for it if it is fetched from another server."""
    locations = "location = /busy { add_header Retry-After 600 always; return 429; }"

    async def scenario() -> None:
        with Nginx(locations) as nginx, Nginx() as other:
            other.put({"data": [entry("r1")]})
            async with manager() as drm:
                await drm.add(source(nginx, "busy"))
                await until(lambda: state(drm) == "retrying")
                await asyncio.sleep(0.5)
                assert len(nginx.requests()) == 1

                await drm.add(source(other))
                await until(lambda: ids(drm) == ["r1"])

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("max_retry", [60, 0])
@pytest.mark.parametrize("rejection", ["return 429", "return 403", "add_header Retry-After 1 always; return 503"])
def test_rate_limit_never_shortens_the_fetch_interval(rejection: str, max_retry: float) -> None:
    """Also if the node gives up, and the agent runs the source again."""
    locations = f"location = /busy {{ {rejection}; }}"

    async def scenario() -> None:
        with Nginx(locations) as nginx:
            async with manager() as drm:
                await drm.add(source(nginx, "busy", poll=60, max_retry=max_retry))
                await until(lambda: state(drm) == "retrying")
                await asyncio.sleep(3)

                assert len(nginx.requests()) == 1

    run_scenario(scenario)


@pytest.mark.costly
def test_a_list_that_needs_several_commands_is_held_and_removed_whole() -> None:
    """A command adds or removes 500 at most, so that it does not hold up others."""

    async def scenario() -> None:
        with Nginx() as nginx:
            nginx.put({"data": [entry(f"r{number:05}") for number in range(1200)]})
            async with manager() as drm:
                await drm.add(source(nginx))
                await until(lambda: len(drm.resources()) == 1201)
                await until(lambda: state(drm) == "open")

                await drm.remove("feed")

                await until(lambda: drm.resources() == [])

    run_scenario(scenario)


async def saying(answer: bytes, asked: list[bytes]) -> asyncio.Server:
    """Send *answer*, valid or not, to every client."""

    async def say(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(answer)
        writer.close()

    return await asyncio.start_server(say, "127.0.0.1", 0)


def address(server: asyncio.Server) -> str:
    return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"


def test_a_redirect_in_no_known_encoding_is_shown_as_it_came() -> None:
    """Latin-1 is common there. Invalid Unicode in the Raft log would stop the node."""
    response = b"HTTP/1.1 302 Found\r\nLocation: /caf\xe9\r\nContent-Length: 0\r\n\r\n"

    async def scenario() -> None:
        async with await saying(response, []) as server, manager() as drm:
            await drm.add(Resource("other", kind="idle"))
            await drm.add(Resource("feed", kind="source.http", url=address(server)))

            await until(lambda: "and redirects to /caf\\udce9, which is not followed" in detail(drm))
            assert state(drm, "other") == "open"

    run_scenario(scenario)


def test_unstorable_validator_is_ignored() -> None:
    """An ETag may contain obs-text (RFC 9110), which is not UTF-8."""
    body = json.dumps([entry("r1")]).encode()
    response = b'HTTP/1.1 200 OK\r\nETag: "\xe9"\r\nContent-Length: %d\r\n\r\n%b' % (len(body), body)
    asked: list[bytes] = []

    async def scenario() -> None:
        async with await saying(response, asked) as server, manager() as drm:
            await drm.add(Resource("feed", kind="source.http", url=address(server), poll=0.05))

            await until(lambda: len(asked) > 3)
            assert (ids(drm), state(drm)) == (["r1"], "open")

    run_scenario(scenario)
    assert not any(b"If-None-Match" in request for request in asked)
