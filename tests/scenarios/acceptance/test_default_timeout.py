"""
Every kind works after `socket.setdefaulttimeout`.

Each new or accepted socket then has a timeout, so Python waits for it to be ready, even in a call with MSG_DONTWAIT.
"""

import asyncio
import contextlib
import socket
from collections import Counter
from urllib.parse import urlsplit

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from pydrm import Client, HttpPoll, HttpSource, HttpStream, RedisPubsub, RedisStream, Webhook, Websocket
from pydrm.engine.runtime.exit_notices import KernelNotices
from pydrm.testing.ports import Ports
from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.scenario import LONG_TTL_S, with_app
from tests.scenarios.failure_rules.third_party import SIGNING_KEY
from tests.support.servers import redis_server
from tests.support.waiting import PATIENCE_S, wait_until

FEEDS = ["socket", "stream", "poll", "entries", "channel"]


class ProbedCluster(ProcessCluster):
    """Each node has a probe port too. `listening` has the addresses of all ports."""

    def __init__(self, ports, **options):
        self._probe_ports, self.listening = ports, []
        super().__init__("abc", **options)

    def settings(self, name):
        settings = super().settings(name) | {"probes_bind": f"127.0.0.1:{self._probe_ports.reserve()}"}
        self.listening += [urlsplit(f"//{settings[key]}") for key in ("bind", "admin", "probes_bind")]
        return settings


def test_all_kinds_survive_idle_connections_and_a_crash(tmp_path):
    requests = Counter()

    async def respond(request):
        requests[request.path] += 1
        if request.path not in ("/socket", "/stream"):
            return web.json_response({"data": [], "request": requests[request.path]})
        is_socket, headers = request.path == "/socket", {"Content-Type": "text/event-stream"}
        response = web.WebSocketResponse() if is_socket else web.StreamResponse(headers=headers)
        with contextlib.suppress(ConnectionError):
            await response.prepare(request)
            while True:
                await (response.send_str("1") if is_socket else response.write(b"data: 1\n\n"))
                await asyncio.sleep(0.2)
        return response

    async def main(redis_port):
        async with RawTestServer(respond) as server:
            await asyncio.to_thread(run_cluster, tmp_path, server.port, redis_port, requests)

    with redis_server(tmp_path / "redis") as redis:
        asyncio.run(main(redis.port))


def run_cluster(directory, http_port, redis_port, requests):
    def counts():
        logs = "".join(cluster[name].log() for name in cluster.names)
        return requests + Counter({id: logs.count(f"received from {id}.") for id in FEEDS})

    def check_all_kinds(client):
        def silent():
            redis.sendall(b"XADD s * n 1\r\nPUBLISH c 1\r\n")
            return {*FEEDS, "/hook", "/source"} - {*(counts() - before)}

        before = counts()
        client.publish("orders", {}, timeout=PATIENCE_S)
        wait_until(lambda: not silent(), lambda: f"{silent()}\n{cluster.log_tails()}")

    options = {
        "program": with_app("tests.scenarios.acceptance.default_timeout_app:set_up"),
        "settings": {"fast_takeover": not KernelNotices().unsupported},
        "lease_ttl_s": LONG_TTL_S,
    }
    with (
        Ports() as ports,
        ProbedCluster(ports, directory=directory, **options) as cluster,
        socket.create_connection(("127.0.0.1", redis_port)) as redis,
        contextlib.ExitStack() as idle,
    ):
        clients = {name: Client(admin, timeout=PATIENCE_S) for name, admin in cluster.admins.items()}
        cluster.start()
        cluster.wait_ready(timeout_s=PATIENCE_S)
        for address in cluster.listening:
            idle.enter_context(socket.create_connection((address.hostname, address.port)))
        clients["a"].add(*resources(f"127.0.0.1:{http_port}", f"redis://127.0.0.1:{redis_port}"))
        check_all_kinds(clients["a"])

        victim = clients["a"].resource("socket")["holder"]
        cluster[victim].kill()

        check_all_kinds(clients["b" if victim == "a" else "a"])
        assert {*cluster.running()} == {*cluster.names} - {victim}


def resources(http, redis):
    return [
        Websocket("socket", url=f"ws://{http}/socket", on_message="print", ping_interval="off"),
        HttpStream("stream", url=f"http://{http}/stream", on_message="print"),
        HttpPoll("poll", url=f"http://{http}/poll", interval=1, on_change="print"),
        RedisStream("entries", url=redis, streams="s", on_message="print"),
        RedisPubsub("channel", url=redis, channels="c", on_message="print"),
        Webhook("hook", url=f"http://{http}/hook", topics="orders", secret=SIGNING_KEY, allow=["127.0.0.1/32"]),
        HttpSource("source", url=f"http://{http}/source", poll=1),
    ]
