"""Three real nodes are deployed while PostgreSQL is down. Its rows show what has become of each live message."""

import asyncio
import contextlib
import json
import os
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random

import psycopg
import pytest
import redis
from aiohttp import web

from pydrm import Client, Resource
from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.forks import CODE_AFTER_IMPORTS
from tests.scenarios.acceptance.handover_app import STEPS
from tests.scenarios.acceptance.scenario import ROOT
from tests.scenarios.compatibility.history import unpack_release
from tests.scenarios.compatibility.stored_cluster import RELEASES
from tests.support.servers import Server, postgres, redis_server
from tests.support.waiting import PATIENCE_S, wait_until

IS_LONG = os.environ.get("PYDRM_ACCEPTANCE") == "long"
DEFAULT_LEASE_TTL_S = 10.0

# By id, the kind and the callback.
FEEDS = {
    "websocket": ("websocket", "single"),
    "stream": ("http_stream", "single"),
    "channel": ("redis_pubsub", "single"),
    "batch": ("websocket", "batch"),
    "plain": ("websocket", "plain"),
    "handler": ("sdk", "single"),
}

# How many of 30 messages are stored after a crash at each step. The first three are the old holder's.
KEPT_AFTER_CRASH = dict(zip(STEPS, [[0], range(1, 30), [30], [30], [0], [1]], strict=True))
HOLDER_STEPS = STEPS[:3]

# Runs the last release for a node that has a file NAME.old beside its configuration.
LAUNCHER = f"""
import os, sys
from pathlib import Path
config = Path(sys.argv[2])
code = "from pydrm.cli.main import main; sys.exit(main([*sys.argv[1:], '--app', app]))"
app = "tests.scenarios.acceptance.handover_app:set_up"
if config.with_suffix(".old").exists():
    paths = [str(config.parent / "release"), {str(ROOT)!r}]
    old = f"import sys; sys.path[:0] = {{paths!r}}; app = {{app!r}}; {{code}}"
    os.execv(sys.executable, [sys.executable, "-c", old, *sys.argv[1:]])
sys.path.insert(0, {str(ROOT)!r})
exec(code)
"""


class LiveServer:
    """Websockets and event streams that never repeat a message. `senders` has the open connection of each feed."""

    def __init__(self) -> None:
        self.senders = {}
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)

    def __enter__(self):
        self._thread.start()
        self._server = self._run(self._listen())
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    def __exit__(self, *error) -> None:
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def send(self, id: str, text: str) -> None:
        self._run(self.senders[id](text))

    def _run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(PATIENCE_S)

    async def _listen(self):
        self._http = web.Server(self._serve, access_log=None, handler_cancellation=True)
        return await self._loop.create_server(self._http, "127.0.0.1", 0)

    async def _close(self) -> None:
        self._server.close()
        await self._http.shutdown(0.1)

    async def _serve(self, request):
        id, is_socket = request.path[1:], "Upgrade" in request.headers
        response = web.WebSocketResponse() if is_socket else web.StreamResponse()
        response.content_type = "text/event-stream"
        await response.prepare(request)
        send = response.send_str if is_socket else lambda text: response.write(f"data: {text}\n\n".encode())
        self.senders[id] = send
        try:
            await (response.receive() if is_socket else asyncio.Event().wait())
        finally:
            if self.senders.get(id) is send:
                del self.senders[id]
        return response


class World:
    def __init__(self, cluster: ProcessCluster, live: LiveServer, database: Server, channels: Server, path: Path):
        self.cluster, self.live, self.database, self.path = cluster, live, database, path
        self.client = Client(list(cluster.admins.values()), timeout=PATIENCE_S)
        self.redis = redis.Redis(port=channels.port)
        self.redis_url = f"redis://127.0.0.1:{channels.port}"
        self.sent = Counter()
        self.ids: list[str] = []

    def start(self, *ids: str, old: str = "") -> None:
        """Start the nodes, those in *old* as the last release, and open the feeds *ids*."""
        self.sql("create table stored (id serial, feed text, number int, token bigint)")
        for name in old:
            (self.path / f"{name}.old").touch()
        self.cluster.start()
        self.cluster.wait_ready(timeout_s=PATIENCE_S)
        self.ids = list(ids)
        for id in ids:
            kind, callback = FEEDS[id]
            url = f"{'http' if kind == 'http_stream' else 'ws'}://127.0.0.1:{self.live.port}/{id}"
            fields = {"url": self.redis_url, "channels": id} if kind == "redis_pubsub" else {"url": url}
            self.client.add(Resource(id, kind=kind, on_message=callback, decode="json", **fields))

    def wait_for_protocol_11(self) -> None:
        wait_until(lambda: self.cluster["a"].cli("upgrade", "finish").exit_code == 0)

    def send(self, count: int, *, noise_bytes: int = 0) -> None:
        wait_until(self._are_connected, self.cluster.log_tails)
        for id in self.ids:
            for _ in range(count):
                self.sent[id] += 1
                text = json.dumps({"n": self.sent[id], "noise": Random(self.sent[id]).randbytes(noise_bytes).hex()})
                self.redis.publish(id, text) if id == "channel" else self.live.send(id, text)

    def wait_until_buffered(self, count: int) -> None:
        def buffered():
            return [row["buffered"] for row in self.client.activity(self.ids)["resources"]]

        wait_until(lambda: buffered() == [count] * len(self.ids), lambda: f"{buffered()} are buffered")

    def holder(self) -> str:
        return self.client.resource(self.ids[0])["holder"]

    def stop(self, name: str) -> None:
        self.cluster[name].terminate()
        self.cluster[name].wait(timeout_s=PATIENCE_S)

    def restart(self, name: str, *, is_old: bool = False) -> None:
        self.stop(name)
        mark = self.path / f"{name}.old"
        mark.touch() if is_old else mark.unlink(missing_ok=True)
        self.cluster.start(name)
        self.cluster.wait_ready(name, timeout_s=PATIENCE_S)

    def repair_database(self) -> None:
        self.database.start()
        wait_until(self._has_database)

    def stored(self) -> dict[str, list[int]]:
        """Send one more message on each feed, wait for it, and return each feed's numbers in the order of its rows."""
        self.send(1)

        def numbers():
            rows = self.sql("select feed, number from stored order by id")
            return {id: [number for feed, number in rows if feed == id] for id in self.ids}

        wait_until(lambda: all(self.sent[id] in one for id, one in numbers().items()), self.cluster.log_tails)
        return numbers()

    def has_written_payloads(self) -> bool:
        return any("proposed HandOverMessages" in self.cluster[name].log() for name in self.cluster.names)

    def sql(self, query: str) -> list[tuple]:
        with psycopg.connect(os.environ["HANDOVER_DATABASE"], autocommit=True) as connection:
            cursor = connection.execute(query)
            return cursor.fetchall() if cursor.description else []

    def _has_database(self) -> bool:
        with contextlib.suppress(psycopg.OperationalError):
            return bool(self.sql("select 1"))
        return False

    def _are_connected(self) -> bool:
        has_subscriber = self.redis.pubsub_numsub("channel")[0][1] > 0
        is_held = all(self.client.resource(id)["state"] in ("open", "retrying") for id in self.ids)
        return is_held and all(has_subscriber if id == "channel" else id in self.live.senders for id in self.ids)


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    for name in ("database", "channels"):
        (tmp_path / name).mkdir()
    with contextlib.ExitStack() as stack:
        database = stack.enter_context(postgres(tmp_path / "database"))
        channels = stack.enter_context(redis_server(tmp_path / "channels"))
        live = stack.enter_context(LiveServer())
        monkeypatch.setenv("HANDOVER_DATABASE", f"postgresql://postgres@127.0.0.1:{database.port}/postgres")
        monkeypatch.setenv("HANDOVER_CRASH", str(tmp_path / "crash"))
        monkeypatch.setenv("HANDOVER_IS_PATIENT", "" if IS_LONG else "yes")
        cluster = ProcessCluster(
            "abc",
            lease_ttl_s=DEFAULT_LEASE_TTL_S,
            directory=tmp_path,
            program=(*CODE_AFTER_IMPORTS, LAUNCHER),
            even_after_s=3600.0,
        )
        world = World(stack.enter_context(cluster), live, database, channels, tmp_path)
        stack.enter_context(world.client)
        stack.enter_context(world.redis)
        yield world


def test_rolling_deploy_in_an_outage_loses_nothing_and_keeps_the_order(world: World) -> None:
    world.start(*(FEEDS if IS_LONG else ["websocket", "plain"]))
    world.wait_for_protocol_11()
    world.stored()
    world.restart(world.holder())
    world.stored()
    assert not world.has_written_payloads()

    world.database.stop()
    for number, name in enumerate("abc", 1):
        world.send(40)
        world.wait_until_buffered(40 * number)
        world.restart(name)
    world.repair_database()

    assert world.stored() == {id: [*range(1, 124)] for id in world.ids}
    assert world.has_written_payloads()


@pytest.mark.parametrize("step", STEPS if IS_LONG else ["after a call"])
def test_crash_during_a_handover_neither_reorders_nor_repeats(world: World, step: str) -> None:
    world.start("websocket")
    world.wait_for_protocol_11()
    world.database.stop()
    world.send(30, noise_bytes=10_000)  # for several commands
    world.wait_until_buffered(30)
    holder = world.holder()

    (world.path / "crash").write_text(step)
    world.stop(holder)
    world.repair_database()
    wait_until(lambda: not (world.path / "crash").exists())
    wait_until(lambda: len(world.cluster.running()) == (2 if step in HOLDER_STEPS else 1))
    stopped = [name for name in "abc" if name not in world.cluster.running()]
    world.cluster.start(*stopped)
    world.cluster.wait_ready(timeout_s=PATIENCE_S)
    world.stored()
    world.restart(world.holder())

    *kept, first_new, second_new = world.stored()["websocket"]
    assert (kept, first_new, second_new) == ([*range(1, len(kept) + 1)], 31, 32)
    assert len(kept) in KEPT_AFTER_CRASH[step]


@pytest.mark.skipif(not IS_LONG, reason="it starts the last release several times")
def test_mixed_cluster_counts_the_loss_and_can_be_rolled_back(world: World) -> None:
    release = next(commit for commit, protocol in reversed(RELEASES.items()) if protocol == 10)
    unpack_release(release, world.path / "release")
    world.start("websocket", old="abc")
    world.restart("a")
    world.restart("b")
    world.client.move("websocket", "a")
    wait_until(lambda: world.holder() == "a")
    world.database.stop()
    world.send(20)
    world.wait_until_buffered(20)

    wait_until(lambda: "cannot hand over 20 waiting" in world.cluster["b"].cli("plan", "--without", "a").stdout)
    world.restart("a", is_old=True)
    world.restart("b", is_old=True)
    world.repair_database()

    assert world.stored() == {"websocket": [21]}
    assert [entry["detail"] for entry in world.client.history("websocket") if entry["happened"] == "lost"] == ["20"]
    assert not world.has_written_payloads()
