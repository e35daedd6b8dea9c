"""Several web workers of one server: one runs the node, and the others forward their calls to it."""

import contextlib
import math
import os
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from pydrm.testing.ports import Ports
from pydrm.testing.processes.node import PROGRAM
from pydrm.testing.witness import Witness
from tests.scenarios.acceptance.web_server import APP, KEPT, PATIENCE_S, PRELOADED, SERVERS, WORKERS, Server

HYPERCORN = ["hypercorn", APP, "--bind", "127.0.0.1:0", "--workers", str(WORKERS)]

PASSING = ["x0", "x1", "x2", "x3"]


@contextlib.contextmanager
def serving(directory: Path, command: Sequence[str], *, with_data_dir: bool, **variables: str) -> Iterator[Server]:
    server = Server(directory, command, with_data_dir=with_data_dir, **variables)
    try:
        yield server
    finally:
        server.close()


def wait_held(witness: Witness, resources: set[str]) -> None:
    assert witness.wait_until(lambda diary: set(diary.held()) == resources, timeout_s=PATIENCE_S), (
        witness.diary().held()
    )


@pytest.mark.parametrize(
    ("command", "with_data_dir"),
    [
        pytest.param(SERVERS["uvicorn"], False, id="uvicorn"),
        pytest.param(SERVERS["uvicorn"], True, id="uvicorn, data_dir"),
        pytest.param(SERVERS["gunicorn"], False, id="gunicorn"),
        pytest.param(SERVERS["gunicorn"], True, id="gunicorn, data_dir"),
        pytest.param(PRELOADED, False, id="gunicorn --preload"),
        pytest.param(PRELOADED, True, id="gunicorn --preload, data_dir"),
    ],
)
def test_all_web_workers_serve_calls_and_another_takes_over_the_node(
    tmp_path: Path, command: Sequence[str], with_data_dir: bool
) -> None:
    with Witness(tmp_path) as witness, serving(tmp_path, command, with_data_dir=with_data_dir) as server:
        workers = server.workers()

        for worker, kept, passing in zip(workers, KEPT, PASSING, strict=True):
            server.ask(worker, "add", *({"id": id, "kind": "websocket", "url": witness.url} for id in (kept, passing)))
            wait_held(witness, {*KEPT[: KEPT.index(kept) + 1], passing})
            assert server.ask(worker, "remove", passing) == [passing]
            server.ask(worker, "send", kept, "hello")
            assert "event_id" in server.ask(worker, "publish", "orders.created", {"id": 7})
        wait_held(witness, set(KEPT))
        for worker in workers:
            server.wait_resources(worker, KEPT)

        killed_s, node = time.monotonic(), server.node()
        os.kill(node, signal.SIGKILL)

        assert witness.wait_back(KEPT, killed_s, timeout_s=PATIENCE_S) < math.inf
        assert server.node() != node
        assert len(server.workers()) == WORKERS
        told = server.wait_told()
        assert told == list(range(1, len(told) + 1))
        assert server.stop() == 0
        assert witness.diary().held() == {}
        assert witness.diary().overlaps() == []


@pytest.mark.parametrize("name", SERVERS)
def test_queries_raise_at_once_in_all_workers_before_the_join_and_without_quorum(tmp_path: Path, name: str) -> None:
    """A query that waited would stall all routes of its worker."""
    with Ports() as ports:
        address = f"127.0.0.1:{ports.reserve()}"
        shared = {"PYDRM_CLUSTER": "orders", "PYDRM_PEERS": f"voter={address}", "PYDRM_LEASE_TTL": "3"}
        own = {"PYDRM_NODE": "voter", "PYDRM_BIND": address, "PYDRM_DATA_DIR": str(tmp_path / "voter")}
        with serving(tmp_path, SERVERS[name], with_data_dir=False, PYDRM_ROLE="worker", **shared) as server:
            workers = server.workers()
            for worker in workers:
                server.wait_rejected(worker, "has not joined")

            with subprocess.Popen([*PROGRAM, "run"], env=os.environ | shared | own) as voter:
                try:
                    for worker in workers:
                        server.ask(worker, "start")
                    server.ask(workers[0], "add", {"id": KEPT[0], "kind": "noted", "closed": str(tmp_path / "closed")})
                    for worker in workers:
                        server.wait_resources(worker, KEPT[:1])
                finally:
                    voter.kill()

            for worker in workers:
                server.wait_rejected(worker, "has had no quorum")


@pytest.mark.parametrize("name", SERVERS)
def test_workers_can_publish_after_sigterm(tmp_path: Path, name: str) -> None:
    with Witness(tmp_path) as witness, serving(tmp_path, SERVERS[name], with_data_dir=True) as server:
        workers = server.workers()
        server.ask(workers[0], "add", {"id": KEPT[0], "kind": "websocket", "url": witness.url})
        wait_held(witness, {KEPT[0]})
        signalled_s, first = time.monotonic(), server.node()

        with server.busy(first):
            os.kill(first, signal.SIGTERM)
            assert witness.wait_back(KEPT[:1], signalled_s, timeout_s=PATIENCE_S) < math.inf
            assert "event_id" in server.ask(first, "publish", "orders.created", {"id": 7})
            other = min({*workers} - {first, server.node()})

            with server.busy(other):
                server.terminate()
                wait_held(witness, set())
                time.sleep(0.5)
                assert "event_id" in server.ask(other, "publish", "orders.created", {"id": 8})

        assert server.wait() == 0
        assert witness.diary().overlaps() == []


@pytest.mark.parametrize("signalled", ["server", "worker"])
def test_the_workers_of_hypercorn_share_a_node_that_closes_gracefully(tmp_path: Path, signalled: str) -> None:
    """They have no SIGTERM handler, and get that signal as soon as one of them has shut down."""
    closed = tmp_path / "closed"
    with serving(tmp_path, HYPERCORN, with_data_dir=False) as server:
        workers = server.workers()
        server.ask(workers[0], "add", {"id": KEPT[0], "kind": "noted", "closed": str(closed)})
        for worker in workers:
            assert "event_id" in server.ask(worker, "publish", "orders.created", {"id": 7})
            server.wait_resources(worker, KEPT[:1])
        node = server.node()
        assert [worker for worker in workers if server.ask(worker, "holds", KEPT[0])] == [node]

        if signalled == "server":
            assert server.stop() == 0
        else:
            os.kill(node, signal.SIGTERM)
            server.wait()

        assert closed.exists()
