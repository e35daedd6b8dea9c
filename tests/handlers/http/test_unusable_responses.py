"""Responses that the client itself rejects: when they are retried, and who is blamed. In virtual time."""

import asyncio
from collections import Counter

import pytest
from aiohttp import web

from pydrm import HttpPoll, HttpSource, HttpStream
from pydrm.handlers.fields import address_guard
from tests.scenarios.built_in_kinds.cluster import with_cluster

RESPONSES = {
    "error": {"status": 500},
    "large": {"body": b"x" * 2000},
    "loop": {"status": 302, "headers": {"Location": "/loop?again"}},
    "scheme": {"status": 302, "headers": {"Location": "ftp://127.0.0.1/"}},
    "gzip": {"body": b"\x1f\x8b, but not gzip", "headers": {"Content-Encoding": "gzip"}},
    "head": {"headers": {"Long": "x" * 70_000}},
}
POLL = {"interval": 43_200, "max_bytes": 1000, "follow_redirects": True}


class Server:
    def __init__(self):
        self.attempts = Counter()
        self.works = False

    async def respond(self, request):
        name = request.path[1:]
        self.attempts[name] += not request.query_string
        if self.works:
            return web.json_response([])
        return web.Response(**RESPONSES[name])


async def start(cluster):
    server = Server()
    return server, await cluster.start_node(lambda drm: None), f"http://{await cluster.serve_http(server.respond)}"


@pytest.mark.costly
@with_cluster
async def test_poll_retries_as_after_a_server_error(cluster):
    server, drm, url = await start(cluster)
    await drm.add([HttpPoll(id, url=f"{url}/{id}", **POLL) for id in RESPONSES])

    await asyncio.sleep(45)
    assert server.attempts == dict.fromkeys(RESPONSES, 3)
    assert {row["origin"] for row in drm.resources()} == {"third_party"}

    server.works = True
    await asyncio.sleep(30)
    assert {row["state"] for row in drm.resources()} == {"open"}


@pytest.mark.costly
@with_cluster
async def test_next_holder_keeps_the_wait_until_the_host_recovers(cluster):
    server, drm, url = await start(cluster)
    await drm.add(HttpPoll("r", url=f"{url}/large", **POLL, give_up_after=1))
    await asyncio.sleep(200)
    attempts = server.attempts["large"]
    assert attempts <= 5
    assert drm.resource("r")["cause"] == "the response was too long"

    server.works = True
    await drm.add(HttpPoll("other", url=f"{url}/other", **POLL))
    await asyncio.sleep(5)
    assert (drm.resource("r")["state"], server.attempts["large"]) == ("open", attempts + 1)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("name", ["loop", "head"])
@pytest.mark.parametrize(("kind", "fields"), [(HttpStream, {}), (HttpSource, {"poll": 3600, "follow_redirects": True})])
@with_cluster
async def test_stream_and_source_retry_with_backoff_and_blame_the_server(cluster, kind, fields, name):
    server, drm, url = await start(cluster)
    await drm.add(kind("r", url=f"{url}/{name}", **fields))

    await asyncio.sleep(9)

    assert server.attempts[name] >= 3
    assert drm.resource("r")["origin"] == "third_party"


@pytest.mark.costly
@with_cluster
async def test_redirect_to_a_forbidden_address_is_retried_as_after_a_server_error(cluster, monkeypatch):
    paths = []

    async def respond(request):
        paths.append(request.path)
        problems.append("it is private")
        return web.Response(status=302, headers={"Location": "/private", "Connection": "close"})

    # The guard forbids the connection that follows each redirect.
    problems = []
    monkeypatch.setattr(address_guard, "address_problem", lambda *_: problems.pop() if problems else "")
    drm = await cluster.start_node(lambda drm: None)
    await drm.add(
        HttpPoll("r", url=f"http://{await cluster.serve_http(respond)}", address_guard=["127.0.0.1/32"], **POLL)
    )

    await asyncio.sleep(45)

    assert (paths, drm.resource("r")["origin"]) == (["/"] * 3, "third_party")
