"""
`/livez` and `/readyz`: on the admin port, and inside a web app.
"""

import asyncio
import os
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, MutableMapping
from pathlib import Path
from typing import Any

import pytest
from starlette.applications import Starlette
from starlette.routing import Mount

from pydrm import DiskFailed, InvalidResource, Resource, ResourceManager
from pydrm.monitoring.probes import Health, Probes
from pydrm.testing.ports import Ports
from tests.support.small_disk import run_on_small_disk
from tests.support.waiting import until

PATIENCE_S = 30


def seen(drm: ResourceManager) -> tuple[int, int]:
    """Return the status of /livez and of /readyz."""
    return told(drm.probes(), "/livez")[0], told(drm.probes(), "/readyz")[0]


def told(probes: Probes, path: str) -> tuple[int, str]:
    """Return the answer to a probe, which needs no event loop."""
    try:
        probes.answer(path).send(None)
    except StopIteration as end:
        return int(end.value.status), end.value.body
    raise AssertionError("a probe has to answer at once")


def test_a_node_is_alive_all_the_time_and_ready_from_joining_to_stopping():
    async def program() -> None:
        drm = ResourceManager(cluster="orders", node="a")
        assert seen(drm) == (200, 503)
        async with drm:
            assert seen(drm) == (200, 200)
        assert seen(drm) == (200, 503)

    asyncio.run(program())


def test_a_node_that_waits_for_others_is_alive_and_says_whom_it_waits_for(tmp_path: Path):
    """A new process would wait, too. A rollout must not go on."""

    async def program(ports: Ports) -> None:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "ab"}
        drm = ResourceManager(cluster="orders", node="a", bind=peers["a"], peers=peers, data_dir=tmp_path)
        async with drm.lifespan():
            assert seen(drm) == (200, 503)
            await until(lambda: "b cannot be reached" in told(drm.probes(), "/readyz")[1])

    with Ports() as ports:
        asyncio.run(program(ports))


def test_a_node_that_failed_is_neither_alive_nor_ready():
    failed = Probes(lambda: Health(failure=str(DiskFailed("No space left on device")), unready=""), str)

    for path in ("/livez", "/readyz"):
        assert told(failed, path) == (503, "No space left on device\n")


def test_a_node_whose_resources_the_cluster_refuses_is_not_alive():
    drm = ResourceManager(cluster="orders", node="a", resources=[Resource("r1", kind="unknown")])

    async def program() -> None:
        with pytest.raises(InvalidResource):
            await drm.start()
        await drm.stop()

    asyncio.run(program())

    assert seen(drm) == (503, 503)
    assert "unknown" in told(drm.probes(), "/livez")[1]


def test_stopping_process_is_not_ready_while_its_node_still_runs(server_signals: list[int]):
    async def program() -> None:
        drm = ResourceManager(cluster="orders", node="a")
        async with drm.lifespan(hand_over_at_signal=False):
            await until(lambda: seen(drm) == (200, 200))

            os.kill(os.getpid(), signal.SIGTERM)

            await until(lambda: server_signals)
            assert drm.status()["lease"]["valid"]
            assert seen(drm) == (200, 503)

    asyncio.run(program())


@pytest.mark.parametrize(("has_tokens", "refused"), [(False, 403), (True, 401)])
def test_the_admin_port_answers_probes_under_any_host_name_and_without_a_token(
    has_tokens: bool, refused: int, tmp_path: Path
):
    """A kubelet uses the address of the pod and has no token; Prometheus and an ingress have names of their own."""
    tokens = tmp_path / "tokens"
    tokens.write_text("s3cret")
    settings = {"admin_token_file": tokens} if has_tokens else {}

    async def program(port: int) -> None:
        async with ResourceManager.load(cluster="orders", node="a", admin=f"127.0.0.1:{port}", **settings):
            ask = asking(f"http://127.0.0.1:{port}")
            assert await asyncio.to_thread(ask, "/livez") == (200, "ok\n")
            assert await asyncio.to_thread(ask, "/readyz") == (200, "ok\n")
            assert (await asyncio.to_thread(ask, "/metrics"))[0] == 200
            assert (await asyncio.to_thread(ask, "/v1/status"))[0] == refused

    with Ports() as ports:
        asyncio.run(program(ports.reserve()))


def asking(url: str) -> Callable[[str], tuple[int, str]]:
    def ask(path: str) -> tuple[int, str]:
        request = urllib.request.Request(url + path, headers={"Host": "orders-0.orders.default.svc:8001"})
        try:
            with urllib.request.urlopen(request, timeout=PATIENCE_S) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    return ask


def test_probes_can_be_mounted_in_an_app():
    drm = ResourceManager(cluster="orders", node="a")
    app = Starlette(routes=[Mount("/drm", drm.probes())])

    async def program() -> None:
        async with drm:
            assert await answer(app, "GET", "/drm/livez") == (200, b"ok\n")
            assert await answer(app, "HEAD", "/drm/readyz") == (200, b"")
            assert (await answer(app, "POST", "/drm/livez"))[0] == 405
            assert (await answer(app, "GET", "/drm/status"))[0] == 404

    asyncio.run(program())


def test_an_app_whose_lifespan_never_ran_says_so():
    """Frameworks do not run the lifespan of a mounted app."""
    drm = ResourceManager(cluster="orders", node="a")
    inner = Starlette(lifespan=drm.lifespan, routes=[Mount("/drm", drm.probes())])
    outer = Starlette(routes=[Mount("/inner", inner)])

    async def program() -> None:
        async with outer.router.lifespan_context(outer):
            status, reason = await answer(outer, "GET", "/inner/drm/readyz")
        assert status == 503
        assert b"lifespan" in reason

    asyncio.run(program())


async def answer(app: Starlette, method: str, path: str) -> tuple[int, bytes]:
    """Ask *app* as a server does."""
    sent: list[MutableMapping[str, Any]] = []

    async def receive() -> MutableMapping[str, Any]:
        return {"type": "http.request"}

    async def send(message: MutableMapping[str, Any]) -> None:
        sent.append(message)

    await app({"type": "http", "method": method, "path": path, "headers": [], "query_string": b""}, receive, send)
    return sent[0]["status"], sent[1]["body"]


FULL = """
import asyncio, resource
from pydrm import ResourceManager

async def main():
    drm = ResourceManager.load(cluster="orders", node="a", data_dir="data")
    async with drm.lifespan():
        await drm.start()
        # As on a full disk: no file may grow any more.
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
        async with asyncio.timeout(30):
            while (await drm.probes().answer("/livez")).status == 200:
                await asyncio.sleep(0.01)
        print((await drm.probes().answer("/livez")).body)

asyncio.run(main())
"""


@pytest.mark.costly
def test_full_disk_fails_livez_and_prints_one_line_without_logging(tmp_path: Path):
    ran = subprocess.run(
        [sys.executable, "-c", FULL],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=True,
    )

    assert "File too large" in ran.stdout
    [line] = ran.stderr.splitlines()
    assert line.startswith(f"node a is stopping: writing to {tmp_path}/data failed: [Errno 27] File too large")


IDLE = """
import asyncio, contextlib
from pydrm import ResourceManager

async def main():
    # Its next renewal is due in two minutes.
    drm = ResourceManager.load(cluster="orders", node="a", data_dir="data", lease_ttl=600)
    async with drm.lifespan():
        while not drm.status()["lease"]["valid"]:
            await asyncio.sleep(0.01)
        with contextlib.suppress(OSError), open("ballast", "wb", buffering=0) as ballast:
            while ballast.write(bytes(4096)):
                pass
        while (await drm.probes().answer("/livez")).status == 200:
            await asyncio.sleep(0.01)
        print((await drm.probes().answer("/livez")).body)

asyncio.run(main())
"""


@pytest.mark.costly
def test_full_disk_fails_livez_on_an_idle_node(tmp_path: Path):
    assert "No space left on device" in run_on_small_disk(IDLE, tmp_path, "20m").stdout
