"""Examples that keep something for each resource, with several resources per customer on three nodes."""

import asyncio
import contextlib
import runpy
from collections import defaultdict
from types import SimpleNamespace
from unittest import mock

import aiomqtt
import psycopg
import pytest
from aiohttp import web

from examples import mqtt, nightly, postgres_listen
from pydrm import Resource, ResourceManager
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import ROOT
from tests.scenarios.docs.three_nodes import RealCluster, all_open, start_three, until
from tests.support.servers import mosquitto, postgres
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow

IDS = [f"{customer}/{number}" for customer in ("ann", "bob") for number in range(3)]


def test_mqtt_drops_the_former_topic_after_an_edit(tmp_path):
    async def scenario(port):
        drm, received = ResourceManager(cluster="mqtt", node="a", lease_ttl=60, stall_timeout=60), asyncio.Queue()
        mqtt.register(drm, received)

        async def edit(topic):
            await drm.add(Resource("ann", kind="mqtt", host="127.0.0.1", port=port, topic=topic))
            await drm.resume("ann")
            async with asyncio.timeout(PATIENCE_S):
                while drm.get_checkpoint("ann") != [topic]:
                    await asyncio.sleep(0.05)

        async def pause():
            await drm.pause("ann")
            await until(lambda: drm.resource("ann")["holder"] is None)

        async with drm, aiomqtt.Client("127.0.0.1", port, timeout=PATIENCE_S) as publisher:
            await edit("old/#")
            await pause()
            await publisher.publish("old/1", "queued", qos=1)
            await edit("new/#")
            await publisher.publish("new/1", "wanted", qos=1)
            assert (await asyncio.wait_for(received.get(), PATIENCE_S)).startswith("new/1 wanted")

            # Look at what the broker still collects for the session.
            await pause()
            await publisher.publish("old/2", "later", qos=1)
            await publisher.publish("new/2", "later", qos=1)
            async with aiomqtt.Client("127.0.0.1", port, identifier="ann", clean_session=False) as session:
                async for message in session.messages:
                    assert message.topic.matches("new/#")
                    if message.payload == b"later":
                        break

    with mosquitto(tmp_path) as broker:
        asyncio.run(scenario(broker.port))


def test_each_mqtt_subscription_has_its_own_session_which_outlasts_a_move_and_a_removal(tmp_path):
    async def scenario(port):
        received = asyncio.Queue()
        resources = [Resource(id, kind="mqtt", host="127.0.0.1", port=port, topic=f"to/{id}") for id in IDS]

        async def publish(text):
            async with aiomqtt.Client("127.0.0.1", port, timeout=PATIENCE_S) as client:
                for id in IDS:
                    await client.publish(f"to/{id}", text, qos=1)

        async def check(text):
            lines = set()
            async with asyncio.timeout(PATIENCE_S):
                while len(lines) < len(IDS):  # an earlier message may be repeated
                    if f" {text} under " in (line := await received.get()):
                        lines.add(line.partition(" under ")[0])
            assert lines == {f"to/{id} {text}" for id in IDS}

        async with contextlib.AsyncExitStack() as cleanups:
            nodes = await start_three(RealCluster(cleanups), lambda drm: mqtt.register(drm, received))
            await nodes["a"].add(*resources)
            await all_open(nodes["a"])

            await asyncio.gather(nodes["b"].stop(), publish("moving"))
            await check("moving")

            await nodes["a"].remove(*IDS)
            await until(lambda: not nodes["a"].resources())
            await publish("removed")
            await nodes["a"].add(*resources)
            await check("removed")

    with mosquitto(tmp_path) as broker:
        asyncio.run(scenario(broker.port))


def test_each_postgresql_channel_has_one_listener_after_a_move(tmp_path):
    async def scenario(dsn):
        received = asyncio.Queue()

        async def notifications():
            lines = []
            async with asyncio.timeout(PATIENCE_S):
                while len(lines) < len(IDS):
                    if not (line := await received.get()).startswith("look for"):
                        lines.append(line)
            return sorted(lines)

        async with contextlib.AsyncExitStack() as cleanups:
            nodes = await start_three(RealCluster(cleanups), lambda drm: postgres_listen.register(drm, received))
            await nodes["a"].add(*(Resource(id, kind="postgres_listen", dsn=dsn) for id in IDS))
            await all_open(nodes["a"])

            await nodes["b"].stop()

            await until(lambda: all(row["state"] == "open" and row["holder"] != "b" for row in nodes["a"].resources()))
            async with await psycopg.AsyncConnection.connect(dsn, autocommit=True) as connection:
                for text in ("first", "second"):  # a duplicate of the first would show among the second
                    await connection.execute("select pg_notify(id, %s) from unnest(%s::text[]) as id", [text, IDS])
                    assert await notifications() == [f"{id}: {text}" for id in IDS]

    with postgres(tmp_path) as database:
        asyncio.run(scenario(f"host=127.0.0.1 port={database.port} user=postgres dbname=postgres"))


@with_cluster
async def test_each_nightly_job_runs_every_night_once_when_a_node_leaves(cluster, monkeypatch):
    nights = defaultdict(list)

    async def handler(hold):
        async def job(night, node, is_retry):
            nights[hold.resource.id].append(night)

        await nightly.hold_nightly(hold, job)

    monkeypatch.setattr(nightly, "time", SimpleNamespace(time=cluster.clock.wall))
    nodes = await start_three(cluster, lambda drm: drm.handler("nightly", handler))
    await nodes["a"].add(*(Resource(id, kind="nightly", every=20) for id in IDS))
    await all_open(nodes["a"])
    await until(lambda: all(nights[id] for id in IDS))
    await asyncio.sleep(5)  # an interrupted job would be repeated

    await nodes["b"].stop()

    await until(lambda: all(len(nights[id]) == 3 for id in IDS))
    assert [[night - nights[id][0] for night in nights[id]] for id in IDS] == [[0, 1, 2]] * 6


@with_cluster
async def test_every_replica_of_the_web_service_shows_each_latest_price(cluster, tmp_path, monkeypatch):
    prices, copies = {"btc": 10, "eth": 20, "sol": 30, "xrp": 40, "ada": 50, "dot": 60}, []

    async def exchange(request):
        await (socket := web.WebSocketResponse()).prepare(request)
        prices[symbol := request.path.strip("/")] += 1
        await socket.send_json({"price": prices[symbol], "time": prices[symbol]})
        await socket.receive()
        return socket

    def register(drm):
        with mock.patch.object(ResourceManager, "load", return_value=drm), mock.patch("logging.basicConfig"):
            copies.append(runpy.run_path(str(ROOT / "examples/fastapi_service.py")))

    async def shown(copy):
        await asyncio.sleep(10)
        return {row["id"]: row["price"] for row in await copy["symbols"]()}

    monkeypatch.setenv("EXCHANGE", f"ws://{await cluster.serve_http(exchange)}/{{id}}")
    monkeypatch.setenv("PRICES", str(tmp_path / "prices.db"))
    nodes = await start_three(cluster, register)
    for symbol, copy in zip(prices, copies * 2, strict=True):
        await copy["follow"](symbol)
    await all_open(nodes["a"])
    before = await shown(copies[1])

    await nodes["b"].stop()

    assert await shown(copies[0]) == await shown(copies[2]) == prices != before
