"""The thread pool, and pydrm's independence of the default executor."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from random import Random

import pytest

import pydrm
from pydrm import Client, Resource, ResourceManager
from pydrm.agent.health import slow_calls
from pydrm.system.threads import Pool, to_thread
from pydrm.testing.ports import Ports
from tests.support.waiting import PATIENCE_S, until


def test_jobs_of_one_key_run_in_order_and_occupy_one_thread() -> None:
    pool, unlocked = Pool(2, "test"), threading.Event()
    done: list[object] = []
    pool.submit_for("slow", unlocked.wait)
    behind = [pool.submit_for("slow", partial(done.append, number)) for number in range(3)]

    pool.submit_for("fast", partial(done.append, "fast")).result(PATIENCE_S)
    assert not pool.waiting() and behind[1].cancel()
    unlocked.set()
    behind[2].result(PATIENCE_S)

    assert done == ["fast", 0, 2]


@pytest.mark.parametrize("seed", range(3))
def test_every_job_runs_in_the_order_of_its_key(seed: int) -> None:
    random, pool = Random(seed), Pool(4, "test", idle_s=0.0001)
    done: dict[int, list[int]] = {key: [] for key in range(20)}
    jobs = []
    for number in range(1000):
        key = random.randrange(20)
        jobs.append(pool.submit_for(key, partial(done[key].append, number), f"group {key % 3}"))
        if random.random() < 0.05:
            pool.unblock()
            jobs[-1].result(PATIENCE_S)

    assert not wait(jobs, PATIENCE_S).not_done
    assert all(numbers == sorted(numbers) for numbers in done.values())


def test_thread_exits_after_shutdown() -> None:
    pool = Pool(1, "test", idle_s=threading.TIMEOUT_MAX)
    thread = pool.submit(threading.current_thread).result(PATIENCE_S)

    pool.shutdown()

    thread.join(PATIENCE_S)
    assert not thread.is_alive()


def test_arguments_are_dropped_outside_the_lock() -> None:
    """Otherwise a slow finalizer would block `submit`, and so the event loop."""
    pool, submitted = Pool(1, "test"), threading.Event()
    was_locked: list[bool] = []

    class Argument:
        def __del__(self) -> None:
            was_locked.append(pool._lock.locked())

    future = pool.submit(lambda _: submitted.wait(PATIENCE_S), Argument())
    submitted.set()
    future.result(PATIENCE_S)

    assert was_locked == [False]


def test_node_works_and_warns_once_while_the_default_executor_is_full(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slow_calls, "CHECK_INTERVAL_S", 0.02)
    (listed := tmp_path / "list.json").write_text('[{"id": "feed", "kind": "idle"}]')
    unlocked = threading.Event()

    async def scenario(admin: str) -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, unlocked.wait)
        drm = ResourceManager.load(cluster="orders", node="a", admin=admin, lease_ttl=30)
        drm.handler("idle", lambda hold: hold.wait())
        try:
            async with asyncio.timeout(PATIENCE_S), drm:
                await drm.add(Resource("list", kind="source.file", path=str(listed)))
                await until(lambda: len(drm.resources()) == 2 and "default executor" in caplog.text)
                assert len(await to_thread(Client(admin, timeout=PATIENCE_S).resources)) == 2
                await asyncio.sleep(0.1)
        finally:
            unlocked.set()

    with Ports() as ports:
        asyncio.run(scenario(f"127.0.0.1:{ports.reserve()}"))
    assert caplog.text.count("default executor") == 1


def test_source_does_not_call_asyncio_to_thread() -> None:
    files = [path for path in Path(pydrm.__file__).parent.rglob("*.py") if "testing" not in path.parts]

    assert [path.name for path in files if "asyncio.to_thread(" in path.read_text()] == []
