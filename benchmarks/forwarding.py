"""
Measures the CPU time of ordinary, light workloads on three nodes with their Raft logs on disk. Linux only.

    forward      each websocket message is published for one of many signed HTTPS webhooks. The peers are outboxes:
                 three replicas and PostgreSQL, which also deduplicate, store positions and claim each delivery. One has
                 a single server. The other has two standbys, one of which must confirm each commit, so that its events
                 survive a machine, as pydrm's do. They need `pip install asyncpg`.
    checkpoints  the same messages are only received, with and without `checkpoint_field`
    streams      idle Redis streams, beside nodes without resources; the Redis server is not counted

The sides of a comparison take turns. CPU time is summed over their processes, and includes that of being idle.
"""

import argparse
import asyncio
import base64
import contextlib
import hashlib
import hmac
import json
import os
import random
import signal
import ssl
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web
from websockets.asyncio.client import connect

from benchmarks.peers import servers
from benchmarks.peers.processes import Process
from benchmarks.requirements import require
from pydrm import Message, RedisStream, Resource, ResourceManager, Webhook, Websocket, event_id
from pydrm.testing.ports import Ports

NAMES = "abc"
FEEDS, WEBHOOKS, STREAMS = 300, 1000, 900
KEY = b"k" * 24
SETTLE_S = 7.0

Sides = dict[str, list[Process]]


def main() -> None:
    parts = {"forward": forward, "checkpoints": checkpoints, "streams": streams}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--rate", type=float, default=20, help="messages per second of all feeds (default: 20)")
    parser.add_argument("--seconds", type=float, default=5, help="of each round (default: 5)")
    parser.add_argument("--rounds", type=int, default=3, help="(default: 3)")
    options = parser.parse_args()
    if "forward" in options.only:
        require("asyncpg", programs=[servers.find_postgres()])
    require(programs=["openssl", "redis-server"] if "streams" in options.only else ["openssl"])
    for name in options.only:
        print(f"{name} (load {os.getloadavg()[0]:.1f})", flush=True)
        with contextlib.ExitStack() as stack:
            bed = Testbed(stack)
            asyncio.run(compare(bed, parts[name](bed), options, is_idle=name == "streams", posts=name == "forward"))


def forward(bed: Testbed) -> Sides:
    fields: dict[str, Any] = {"secret": "whsec_" + base64.b64encode(KEY).decode(), "allow": ["127.0.0.0/8"]}
    hooks = [Webhook(f"hook-{n}", url=f"{bed.https}/{n}", topics=f"t{n}", **fields) for n in range(WEBHOOKS)]
    databases = {"outbox": bed.postgres(standbys=0), "replicated-outbox": bed.postgres(standbys=2)}
    sides = {"pydrm": bed.cluster([*hooks, *feeds(bed, "pydrm", on_message="forward", checkpoint_field="seq")])}
    for side, (port, postgres) in databases.items():
        sides[side] = [*postgres, *(bed.fork(outbox, bed, side, name, port) for name in NAMES)]
    return sides


def checkpoints(bed: Testbed) -> Sides:
    return {
        "with": bed.cluster(feeds(bed, "with", on_message="ignore", checkpoint_field="seq")),
        "without": bed.cluster(feeds(bed, "without", on_message="ignore")),
    }


def streams(bed: Testbed) -> Sides:
    url = f"redis://127.0.0.1:{bed.redis()}"
    idle = [RedisStream(f"s{n}", url=url, streams=f"s{n}", on_message="ignore") for n in range(STREAMS)]
    return {f"{STREAMS} streams": bed.cluster(idle), "none": bed.cluster([])}


def feeds(bed: Testbed, side: str, **fields: Any) -> list[Resource]:
    # Without a start, each feed's first message would also cost a commit, which updates its status.
    fields["checkpoint_start"] = 0
    url = f"{bed.ws}/{side}?after={{checkpoint}}"
    return [Websocket(f"feed-{n}", url=url, decode="json", ping_interval="off", **fields) for n in range(FEEDS)]


async def compare(bed: Testbed, sides: Sides, options: argparse.Namespace, *, is_idle: bool, posts: bool) -> None:
    """Run the rounds, and print the medians."""
    third_party, count = ThirdParty(), round(options.rate * options.seconds)
    await third_party.start(bed)
    await until(lambda: all(path.exists() for path in bed.ready_files))
    await until(lambda: is_idle or all(len(third_party.feeds[side]) == FEEDS for side in sides))
    await asyncio.sleep(SETTLE_S)
    used_s, lags_s = defaultdict(list), defaultdict(list)
    for _ in range(options.rounds):
        for side, processes in sides.items():
            third_party.lags_s.clear()
            before_s = sum(process.cpu_s for process in processes)
            await (asyncio.sleep(options.seconds) if is_idle else third_party.send(side, count, options.seconds))
            await until(lambda: not posts or len(third_party.lags_s) >= count)
            used_s[side].append(sum(process.cpu_s for process in processes) - before_s)
            lags_s[side] += third_party.lags_s
    for side in sides:
        cpu_s = statistics.median(used_s[side])
        each = "" if is_idle else f", {1000 * cpu_s / count:.2f} ms per message"
        lag = f", latency {1000 * statistics.median(lags_s[side]):.1f} ms" if posts else ""
        print(f"  {side}: {cpu_s / options.seconds:.1%} of a core{each}{lag}")
    first, *peers = sides
    for peer in peers:
        ratios = [one / other for one, other in zip(used_s[first], used_s[peer], strict=True)]
        print(
            f"  ratio to {peer}: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})", flush=True
        )
    bed.close()
    await third_party.stop()


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(90):
        while not condition():  # noqa: ASYNC110 (there is no event for it)
            await asyncio.sleep(0.005)


class Testbed:
    """The processes of one comparison. They end with *stack*."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        self._ports = stack.enter_context(Ports())
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.ready_files: list[Path] = []
        self.ws_port, self.https_port = self._ports.reserve(), self._ports.reserve()
        self.ws, self.https = f"ws://127.0.0.1:{self.ws_port}", f"https://127.0.0.1:{self.https_port}"
        self.certificate, self.key = str(self._directory / "cert.pem"), str(self._directory / "key.pem")
        request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=bench -addext subjectAltName=IP:127.0.0.1"
        subprocess.run(
            [*request.split(), "-out", self.certificate, "-keyout", self.key], check=True, capture_output=True
        )
        os.environ["SSL_CERT_FILE"] = self.certificate

    def close(self) -> None:
        self._stack.close()

    def redis(self) -> int:
        """Start a server, and return its port."""
        [(port, command)] = servers.commands("Redis", "redis-server", self._directory, self._ports).items()
        self._serve("Redis", command)
        return port

    def postgres(self, *, standbys: int) -> tuple[int, list[Process]]:
        """Start a primary and its *standbys*, one of which must confirm each commit. Return its port, and them all."""
        self._directory.chmod(0o711)
        directory = Path(tempfile.mkdtemp(dir=self._directory))
        [(port, primary)] = servers.commands(servers.POSTGRES, servers.find_postgres(), directory, self._ports).items()
        commands = [[*primary, "--synchronous_standby_names=ANY 1 (*)"] if standbys else primary]
        for number in range(standbys):
            data = directory / f"standby-{number}"
            subprocess.run(["cp", "-a", directory / "postgres", data], check=True)
            (data / "standby.signal").touch()
            upstream = f"--primary_conninfo=host=127.0.0.1 port={port} user=postgres sslmode=disable"
            # The last of two equal options counts.
            commands.append([*primary, "-D", str(data), "-p", str(self._ports.reserve()), upstream])
        return port, [self._serve(servers.POSTGRES, command) for command in commands]

    def cluster(self, resources: Sequence[Resource]) -> list[Process]:
        peers = {name: f"127.0.0.1:{self._ports.reserve()}" for name in NAMES}
        directory = Path(tempfile.mkdtemp(dir=self._directory))
        self.ready_files.append(directory / "ready")
        return [self.fork(node, name, peers, directory, resources) for name in NAMES]

    def fork(self, main: Callable[..., Any], *arguments: object) -> Process:
        process = Process(lambda: asyncio.run(main(*arguments)), Path("/dev/stderr"))
        self._stack.callback(process.terminate)
        return process

    def _serve(self, kind: str, command: Sequence[str]) -> Process:
        process = Process(command, self._directory / "server.log", user=servers.user(kind))
        self._stack.callback(process.terminate, signal.SIGINT)
        return process


class ThirdParty:
    """The server of the feeds, and the receiver of the webhooks."""

    def __init__(self) -> None:
        self.feeds: dict[str, list[web.WebSocketResponse]] = defaultdict(list)
        self.lags_s: list[float] = []
        self._sent = 0
        self._servers: list[asyncio.Server] = []

    async def start(self, bed: Testbed) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(bed.certificate, bed.key)
        loop = asyncio.get_running_loop()
        self._servers = [
            await loop.create_server(web.Server(self._feed), "127.0.0.1", bed.ws_port, backlog=1024),
            await loop.create_server(web.Server(self._receive), "127.0.0.1", bed.https_port, ssl=context),
        ]

    async def stop(self) -> None:
        for server in self._servers:
            server.close()
        await until(lambda: not any(self.feeds.values()))

    async def send(self, side: str, count: int, seconds: float) -> None:
        """Send *count* messages at random times to random feeds."""
        began = time.monotonic()
        for after_s in sorted(random.uniform(0, seconds) for _ in range(count)):
            await asyncio.sleep(began + after_s - time.monotonic())
            self._sent += 1
            await random.choice(self.feeds[side]).send_json({"seq": self._sent, "at": time.monotonic(), "x": "x" * 250})

    async def _feed(self, request: web.BaseRequest) -> web.StreamResponse:
        socket, sockets = web.WebSocketResponse(compress=False), self.feeds[request.path[1:]]
        await socket.prepare(request)
        sockets.append(socket)
        await socket.receive()
        sockets.remove(socket)
        return socket

    async def _receive(self, request: web.BaseRequest) -> web.StreamResponse:
        sent_at = (await request.json())["at"]
        self.lags_s.append(time.monotonic() - sent_at)
        return web.Response(status=204)


async def node(name: str, peers: dict[str, str], directory: Path, resources: Sequence[Resource]) -> None:
    drm = ResourceManager(cluster="bench", node=name, bind=peers[name], peers=peers, data_dir=directory / name)

    @drm.on_message("forward", on_error="retry")
    async def publish(message: Message) -> None:
        id = event_id(message.resource.id, message.data["seq"])
        await message.publish(f"t{random.randrange(WEBHOOKS)}", message.data, event_id=id)

    @drm.on_message("ignore")
    async def ignore(message: Message) -> None:
        pass

    async with drm:
        if name == NAMES[0]:
            await until(lambda: len(drm.status()["nodes"]) == len(NAMES))
            await drm.add(*resources, timeout=60)
            await until(lambda: all(row["state"] == "open" for row in drm.resources()))
            (directory / "ready").touch()
        await asyncio.Event().wait()


SCHEMA = """select pg_advisory_xact_lock(1);
    create table if not exists ids (id text primary key);
    create table if not exists positions (feed text primary key, seq bigint);
    create table if not exists outbox (
        n bigserial primary key, id text, hook int, body text, attempt int default 0, due timestamptz default now());
    create index if not exists due on outbox (due)"""
PUBLISH = """with new as (insert into ids values ($1) on conflict do nothing returning id),
    moved as (insert into positions values ($4, $5) on conflict (feed) do update set seq = $5)
    insert into outbox (id, hook, body) select id, $2, $3 from new"""
CLAIM = """update outbox set due = now() + '30 s', attempt = attempt + 1
    where n in (select n from outbox where due <= now() order by due limit 256 for update skip locked)
    returning n, id, hook, body"""


async def outbox(bed: Testbed, side: str, name: str, port: int) -> None:
    import asyncpg

    async def read(feed: str) -> None:
        async for text in await connect(f"{bed.ws}/{side}", proxy=None, ping_interval=None):
            data = json.loads(text)
            id = hashlib.sha256(f"{feed} {data['seq']}".encode()).hexdigest()[:40]
            await pool.execute(PUBLISH, id, random.randrange(WEBHOOKS), json.dumps(data), feed, data["seq"])
            published.set()

    async def post(row: int, id: str, hook: int, body: str) -> None:
        stamp = str(int(time.time()))
        signature = base64.b64encode(hmac.digest(KEY, f"{id}.{stamp}.{body}".encode(), "sha256")).decode()
        headers = {"webhook-id": id, "webhook-timestamp": stamp, "webhook-signature": f"v1,{signature}"}
        async with session.post(f"{bed.https}/{hook}", data=body, headers=headers) as response:
            await response.read()
        await pool.execute("delete from outbox where n = $1", row)

    async def no_reset(connection: object) -> None:
        """Save the query with which the pool resets a connection."""

    await asyncio.sleep(3)  # the server is starting
    pool = await asyncpg.create_pool(host="127.0.0.1", port=port, user="postgres", ssl=False, reset=no_reset)
    await pool.execute(SCHEMA)
    session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=ssl.create_default_context()))
    published = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        for number in range(FEEDS // len(NAMES)):
            tasks.create_task(read(f"{name}-{number}"))
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await published.wait()
            published.clear()
            for row in await pool.fetch(CLAIM):
                tasks.create_task(post(*row))


if __name__ == "__main__":
    main()
