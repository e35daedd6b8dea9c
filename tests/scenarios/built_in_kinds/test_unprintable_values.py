"""Ordinary text that Python calls unprintable reaches the server as it was written."""

import asyncio
import json
from urllib.parse import parse_qsl

import pytest
from aiohttp import web

from pydrm import InvalidResource, Resource, ResourceManager
from tests.scenarios.built_in_kinds.cluster import with_cluster

TEXTS = {
    "no-break space": "corner\u00a0shop",
    "ideographic space": "東京\u3000駅",
    "half-space": "\u06a9\u062a\u0627\u0628\u200c\u0647\u0627",
    "joined emoji": "\U0001f469\u200d\U0001f527",
    "soft hyphen and line separator": "work\u00adshop\u2028",
}
KINDS = {
    "http_poll": ("http", {"interval": 60}),
    "http_stream": ("http", {}),
    "websocket": ("ws", {}),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@with_cluster
async def test_text_arrives_in_a_path_and_in_a_query(cluster, kind):
    received, (scheme, fields) = {}, KINDS[kind]

    async def respond(request):
        _, id, in_path = request.path.split("/")
        received[id] = (in_path, [*request.query.items()])
        return web.Response(status=404)

    host, drm = await cluster.serve_http(respond), await cluster.start_node(lambda drm: None)
    url = f"{scheme}://{host}/{{id}}/{{text}}?{{text}}={{text}}"

    await drm.add(Resource(id, kind=kind, url=url, text=text, **fields) for id, text in TEXTS.items())
    await asyncio.sleep(10)

    assert received == {id: (text, [(text, text)]) for id, text in TEXTS.items()}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["http_poll", "http_stream"])
@pytest.mark.parametrize(
    ("fields", "parse"),
    [
        ({"body": {"q": "{text}"}}, json.loads),
        ({"body": '{{"q": "{text}"}}'}, json.loads),
        ({"body": "q={text}", "headers": {"Content-Type": "application/x-www-form-urlencoded"}}, parse_qsl),
    ],
    ids=["mapping", "string", "form"],
)
@with_cluster
async def test_text_arrives_in_a_body(cluster, kind, fields, parse):
    received = {}

    async def respond(request):
        received[request.path[1:]] = dict(parse(await request.text()))["q"]
        return web.Response(status=404)

    host, drm = await cluster.serve_http(respond), await cluster.start_node(lambda drm: None)
    fields = {"kind": kind, "url": f"http://{host}/{{id}}", "method": "POST", **KINDS[kind][1], **fields}

    await drm.add(Resource(id, text=text, **fields) for id, text in TEXTS.items())
    await asyncio.sleep(10)

    assert received == TEXTS


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("https://api.example/?q=1\u00a0", ""),
        ("{text}", "https://api.example/\u200b"),
        ("https://{text}.api.example/", "a\u200bb"),
        ("https://api.example/{text}", "a\nb"),
        ("https://api.example/?q={text}", "a\u00a0\ud800"),
    ],
    ids=["template", "whole URL", "host", "control character", "half a character"],
)
def test_unprintable_character_that_is_no_text_is_rejected(url, text):
    drm = ResourceManager(cluster="orders", node="a", data_dir=":memory:")

    with pytest.raises(InvalidResource):
        drm.validate(Resource("p", kind="http_poll", url=url, interval=5, text=text))
