"""
No kind or source reads a secret that the node's policy forbids.

There are two defences, and each must suffice alone. The definition is checked, and templates reject a reference that
this check would miss. And each read is checked.
"""

import asyncio
import contextlib
import logging
from contextvars import Context
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest
from aiohttp import web

from pydrm import HttpPoll, InvalidResource, Resource, ResourceManager
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.interface.secret_policy import SecretPolicy
from pydrm.handlers.fields import secrets, template
from pydrm.handlers.fields.route import Route
from pydrm.handlers.redis.connection import GuardedConnection
from pydrm.handlers.redis.server import RedisAddress
from pydrm.manager import definitions
from pydrm.sources.http.secret import names_secret
from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.support.waiting import until

KEY = "whsec_" + "A" * 32
HTTP = ("url", "headers", "body", "proxy")
REDIS = ("url", "username", "password")
WEBHOOK = {"topics": "t", "secret": KEY, "allow": ["127.0.0.1/32"], "url_secrets": True}

# The scheme of each kind, its other fields, and those that take a secret.
KINDS = {
    "websocket": ("ws", {}, ("url", "headers", "subscribe", "unsubscribe", "proxy")),
    "http_stream": ("http", {"method": "POST"}, HTTP),
    "http_poll": ("http", {"method": "POST", "interval": 1}, HTTP),
    "redis_pubsub": ("redis", {"channels": "c"}, REDIS),
    "redis_stream": ("redis", {"streams": "c"}, REDIS),
    "webhook": ("http", WEBHOOK, ("url", "headers", "secret", "secrets", "proxy")),
    "source.http": ("http", {"method": "POST"}, HTTP),
}
SITES = [(kind, field) for kind, (_, _, fields) in KINDS.items() for field in fields]
# Webhooks and sources fill in their other fields with the policy's own pattern.
TEMPLATES = [(kind, field) for kind, field in SITES if field == "proxy" or kind not in ("webhook", "source.http")]
# `add` accepts an invalid value in these.
LENIENT = [("http_poll", "proxy"), ("webhook", "proxy")]


def resource_with(text, kind, field, address, id=""):
    scheme, fields, _ = KINDS[kind]
    url = f"{scheme}://{address}/"
    special = {
        "url": {"url": f"{url}?password={text}"},
        "proxy": {"proxy": f"http://user:{text}@{address}"},
        "headers": {"headers": {"X-Key": text}},
        "body": {"body": {"keys": [text]}},
        "secrets": {"secrets": [text], "secret": None},
    }
    return Resource(id or f"{kind} {field}", kind=kind, **{"url": url, **fields, **special.get(field, {field: text})})


def hidden(reference):
    """Return a spelling of *reference* that only Python's format parser recognizes."""
    return reference.replace(":", "!\0:", 1)


@pytest.fixture(params=["env", "file"])
def keys(request, monkeypatch, tmp_path):
    """An allowed and a forbidden reference. The files are behind symlinks, as in Kubernetes."""
    for name in ("ALLOWED", "FORBIDDEN"):
        monkeypatch.setenv(name, KEY)
        (tmp_path / name).mkdir()
        (tmp_path / name / "data").write_text(KEY)
        (tmp_path / name / "key").symlink_to("data")
    (tmp_path / "mount").symlink_to("ALLOWED")
    form = "{env:%s}" if request.param == "env" else f"{{file:{tmp_path}/%s/key}}"
    limits = {"readable_variables": ["ALLOWED"], "readable_directories": [tmp_path / "mount"]}
    return SimpleNamespace(allowed=form % "ALLOWED", forbidden=form % "FORBIDDEN", limits=limits)


@contextlib.contextmanager
def unchecked_definitions():
    """Remove the first defence."""
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(template, "_reject_hidden_references", lambda *_: None)
            patch.setattr(SecretPolicy, "problem", lambda *_: "")
            yield
    finally:
        template.template_parts.cache_clear()
        secrets._references_in.cache_clear()


@pytest.fixture
def unchecked_reads(monkeypatch):
    """Remove the second defence, and list the resource, source and name of each read."""
    reads = []

    def policy_of(context):
        return SimpleNamespace(reference_problem=lambda *reference: reads.append((context.resource, *reference)))

    monkeypatch.setattr(secrets, "policy_of", policy_of)
    return reads


async def start(cluster, name="a", **settings):
    return await cluster.start_node(lambda drm: None, name, **settings)


async def serve_silently(cluster, on_connect=lambda: None):
    def accept(reader, writer):
        on_connect()
        cluster.cleanups.callback(writer.close)

    return await cluster.serve_tcp(accept)


async def connecting(cluster, drm, text, sites):
    """Add a resource with *text* for each of *sites*, and return the sites that connect to their server."""
    connected = set()
    for site in sites:
        address = await serve_silently(cluster, lambda site=site: connected.add(site))
        await drm.add(resource_with(text, *site, address))
    await drm.publish("t", {})
    await asyncio.sleep(4)
    return connected


def sites_showing(drm, text):
    return {tuple(row["id"].split()) for row in drm.resources() if text in row["detail"]}


async def serve_recording(cluster):
    """Return the address of an HTTP server, and the list of the paths that it is asked for."""
    paths = []

    async def respond(request):
        paths.append(request.path)
        return web.Response()

    return await cluster.serve_http(respond), paths


@pytest.mark.slow
@with_cluster
async def test_allowed_secret_passes_both_defences(cluster, keys):
    drm = await start(cluster, **keys.limits)

    assert await connecting(cluster, drm, keys.allowed, SITES) == set(SITES)


@pytest.mark.slow
@pytest.mark.parametrize(("spell", "sites"), [(str, SITES), (hidden, TEMPLATES)], ids=["plain", "hidden"])
@with_cluster
async def test_checking_each_read_suffices(cluster, keys, spell, sites):
    cluster.cleanups.enter_context(unchecked_definitions())
    drm = await start(cluster, **keys.limits)

    assert await connecting(cluster, drm, spell(keys.forbidden), sites) == set()
    assert sites_showing(drm, "may not be read here") == set(sites)


@pytest.mark.slow
def test_each_read_is_checked_in_real_threads(keys):
    """Files, and all secrets of a source, are read in a thread pool, which virtual time bypasses."""

    async def scenario():
        drm = ResourceManager(cluster="c", node="a", lease_ttl=60, stall_timeout=60, give_up_after=0, **keys.limits)
        async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server, drm:
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            await drm.add(resource_with(keys.forbidden, *site, address) for site in SITES)
            await until(lambda: sites_showing(drm, "may not be read here") == set(SITES))

    with unchecked_definitions():
        asyncio.run(scenario())


@pytest.mark.slow
@with_cluster
async def test_checking_the_definition_suffices(cluster, keys, unchecked_reads):
    drm = await start(cluster, **keys.limits)

    assert await connecting(cluster, drm, keys.forbidden, SITES) == set()
    assert sites_showing(drm, "may not be read here") == set(SITES)
    assert unchecked_reads == []


@pytest.mark.slow
@with_cluster
async def test_hidden_reference_is_rejected_or_never_read(cluster, keys, unchecked_reads):
    drm, address = await start(cluster, **keys.limits), await serve_silently(cluster)
    accepted = [*LENIENT, ("source.http", "body")]

    for kind, field in (site for site in SITES if site not in accepted):
        with pytest.raises(InvalidResource) as rejected:
            await drm.add(resource_with(hidden(keys.forbidden), kind, field, address))
        assert rejected.value.field == field
    assert await connecting(cluster, drm, hidden(keys.forbidden), accepted) == {("source.http", "body")}
    assert sites_showing(drm, "a template is invalid") == set(LENIENT)

    assert unchecked_reads == []


@pytest.mark.slow
@with_cluster
async def test_stored_hidden_reference_fails_visibly_in_every_kind(cluster, keys, unchecked_reads, monkeypatch):
    monkeypatch.setattr(definitions, "_check_fields", lambda *_: None)
    drm = await start(cluster, **keys.limits)

    assert await connecting(cluster, drm, hidden(keys.forbidden), TEMPLATES) == set()
    assert sites_showing(drm, "the secret reference") == set(TEMPLATES)
    assert unchecked_reads == []
    assert [record.getMessage() for record in cluster.records if record.exc_info] == []


@pytest.mark.slow
@with_cluster
async def test_stored_hidden_reference_stops_neither_its_nodes_nor_its_list(cluster, monkeypatch):
    monkeypatch.setenv("FORBIDDEN", KEY)
    address, paths = await serve_recording(cluster)
    queries = {"bad": hidden("{env:FORBIDDEN}"), "kept": "", "old": ""}

    class Polls:
        async def fetch_resources(self):
            return [HttpPoll(id, url=f"http://{address}/{id}?{query}", interval=10) for id, query in queries.items()]

    start_node = partial(cluster.start_node, lambda drm: drm.source("polls", Polls), readable_variables=["FORBIDDEN"])
    peers = {"a": f"127.0.0.1:{cluster.cleanups.enter_context(Ports()).reserve()}"}
    drm = await start_node("a", bind=peers["a"], peers=peers)
    for name in "bc":
        await start_node(name, role="worker", peers=peers)
    with unchecked_definitions():
        await drm.add(Resource("list", kind="source.polls", poll=10))
        await asyncio.sleep(15)
        for id in ("bad", "list"):
            await drm.pause(id)
        await asyncio.sleep(5)
    assert "/bad" in paths

    paths.clear()
    queries["new"] = queries.pop("old")
    for id in ("bad", "list"):
        await drm.resume(id)
    await asyncio.sleep(120)

    assert set(paths) - {"/old"} == {"/kept", "/new"}
    assert {row["id"] for row in drm.resources() if row["state"] == "open"} == {"list", "kept", "new"}
    assert sites_showing(drm, "must not have a conversion") == {("bad",), ("list",)}
    assert [record.getMessage() for record in cluster.records if record.levelno >= logging.ERROR] == []


@pytest.mark.slow
@pytest.mark.parametrize("keys", ["file"], indirect=True)
@pytest.mark.parametrize("field", KINDS["webhook"][2])
@with_cluster
async def test_webhook_test_checks_the_secrets_that_it_reads_again(cluster, keys, field, tmp_path):
    drm = await start(cluster, **keys.limits)
    address, paths = await serve_recording(cluster)
    await drm.add(resource_with(keys.allowed, "webhook", field, address, "hook"))
    assert (await drm.webhooks.test("hook", "t", {})).status == 200

    (tmp_path / "ALLOWED/key").unlink()
    (tmp_path / "ALLOWED/key").symlink_to("../FORBIDDEN/key")
    await asyncio.sleep(2)  # tests are rate limited

    assert "may not be read here" in (await drm.webhooks.test("hook", "t", {})).error
    assert len(paths) == 1


@with_cluster
async def test_webhook_test_checks_the_key_of_a_client_certificate(cluster, tmp_path):
    drm, pem = await start(cluster, readable_directories=[]), str(tmp_path / "client.pem")
    url = f"https://{await serve_silently(cluster)}"
    await drm.add(Resource("hook", kind="webhook", url=url, tls_cert=pem, tls_key=pem, **WEBHOOK))

    assert "may not be read here" in (await drm.webhooks.test("hook", "t", {})).error


async def result_in_handler(cluster, function, **limits):
    """Await *function* with a hold, in a handler on a node with *limits*."""
    result = asyncio.Future()

    async def handler(hold):
        result.set_result(await function(hold))
        await asyncio.Future()

    drm = await cluster.start_node(lambda drm: drm.handler("custom", guarded=True)(handler), **limits)
    await drm.add(Resource("r", kind="custom"))
    return await result


@with_cluster
async def test_redis_key_is_checked_outside_the_context_of_its_handler(cluster, tmp_path):
    """The task that follows a Sentinel's primary has an empty context."""
    hold = await result_in_handler(cluster, lambda hold: asyncio.sleep(0, hold), readable_directories=[])
    host, port = (await serve_silently(cluster)).split(":")
    pem = str(tmp_path / "client.pem")
    address = RedisAddress(host, int(port), True, 0, "", "", Route(tls_cert=pem, tls_key=pem))

    with pytest.raises(OSError, match="may not be read here"):
        await asyncio.create_task(
            GuardedConnection(address, context_of(hold), timeout_s=1, shared=True)._connect(), context=Context()
        )


@with_cluster
async def test_manager_does_not_inherit_the_limits_of_the_handler_that_starts_it(cluster, keys, tmp_path):
    wider = {"readable_variables": ["FORBIDDEN"], "readable_directories": [tmp_path]}
    other = await result_in_handler(cluster, lambda hold: start(cluster, "b", **wider), **keys.limits)

    assert await connecting(cluster, other, keys.forbidden, SITES[:1]) == set(SITES[:1])


def odd_reference(random, path):
    """Return a reference with control characters, conversions and braces at random places."""
    parts = ["{", *random.choice([("env", ":", "KEY"), ("file", ":", str(path))]), "}"]
    for _ in range(random.choice([0, 1, 1, 1, 2, 3])):
        control = random.choice(["\0", chr(random.randrange(32)), "\x7f", "\u2028"])
        syntax = random.choice(["{", "}", "{{", "}}", "{}", "{id}", ":", "!", "!r", "!s", "[0]", ".a", " ", "number:"])
        parts.insert(
            random.choice([2, random.randrange(len(parts) + 1)]), random.choice([control, f"!{control}", syntax])
        )
    return random.choice(["%s", "%s", "%s", "{%s}", "{{%s}}", "{env:%s}", "{env:OTHER}%s"]) % "".join(parts)


def is_seen(resource, *reference):
    """Return whether the policy checks *reference* in *resource*, and a list needs `allow_secrets` for it."""
    checked = []

    class Recording(SecretPolicy, frozen=True):
        def reference_problem(self, *one):
            checked.append(one)

    Recording(variables=[], directories=[]).problem(resource)
    return reference in checked and names_secret(resource.to_dict())


def test_every_reference_of_a_template_has_been_seen():
    random, found = Random(1), []
    for text in (odd_reference(random, "/key") for _ in range(5000)):
        with contextlib.suppress(template.TemplateError):
            found += [(text, *reference.split(":", 1)) for reference in secrets.references([text])]

    assert len(found) > 500
    assert [text for text, *reference in found if not is_seen(Resource("r", kind="k", url=text), *reference)] == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@with_cluster
async def test_whatever_a_kind_reads_has_been_seen(cluster, kind, unchecked_reads, monkeypatch, tmp_path):
    for name in ("KEY", "OTHER"):
        monkeypatch.setenv(name, KEY)
    (tmp_path / "key").write_text(KEY)
    drm = await start(cluster, readable_variables=["KEY", "OTHER"], readable_directories=[tmp_path])
    address, random = await serve_silently(cluster), Random(kind)

    for field in KINDS[kind][2]:
        for number, text in enumerate(dict.fromkeys(odd_reference(random, tmp_path / "key") for _ in range(60))):
            with contextlib.suppress(InvalidResource):
                await drm.add(resource_with(text, kind, field, address, f"{field} {number}"))
    await asyncio.sleep(3)

    assert {resource.id.split()[0] for resource, *_ in unchecked_reads} == set(KINDS[kind][2])
    assert [read for read in unchecked_reads if not is_seen(*read)] == []
