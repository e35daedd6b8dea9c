"""Calls after SIGTERM on a single node, alone or shared by web workers. The simulation covers larger clusters."""

import asyncio
import contextlib
import signal

import pytest

from pydrm import Unavailable, delay_stop
from tests.manager.web.app import holder
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.usefixtures("server_signals")


class Worker:
    """A manager in its lifespan, with a signal handler of its own, as if it had its own process."""

    def __init__(self, **settings):
        self.drm, self.events = holder(lease_ttl=30, **{"drain_timeout": PATIENCE_S, **settings})
        self._stack = contextlib.AsyncExitStack()
        self.end_lifespan = self._stack.aclose

    async def __aenter__(self):
        before = signal.getsignal(signal.SIGTERM)
        await self._stack.enter_async_context(self.drm.lifespan())
        self._handler = signal.signal(signal.SIGTERM, before)
        return self

    async def __aexit__(self, *error):
        await self.end_lifespan()

    def terminate(self):
        self._handler(signal.SIGTERM, None)

    async def publish(self):
        return await self.drm.publish("orders.created", {}, timeout=None)


@pytest.fixture
def _in_web_workers(monkeypatch):
    monkeypatch.setattr("pydrm.manager.web.process.is_web_worker", lambda: True)


@pytest.mark.parametrize("has_data_dir", [False, True])
def test_single_node_serves_the_calls_that_it_can_honour(tmp_path, has_data_dir):
    async def program():
        async with Worker(data_dir=tmp_path if has_data_dir else None) as only:
            await until(lambda: only.events)

            only.terminate()
            await until(lambda: only.drm.resource("r1")["holder"] is None)

            assert only.events == ["held", "let go"]
            with pytest.raises(Unavailable, match="is stopping; nothing was sent"):
                await only.drm.send("r1", "hello", timeout=None)
            with contextlib.nullcontext() if has_data_dir else pytest.raises(Unavailable, match="Set data_dir"):
                await only.publish()
            assert await only.drm.remove("r1") == ["r1"]
        with pytest.raises(Unavailable, match="is shutting down"):
            await only.publish()

    asyncio.run(program())


@pytest.mark.usefixtures("_in_web_workers")
def test_node_stays_until_the_last_worker_has_finished(tmp_path):
    async def program():
        async with Worker(data_dir=tmp_path) as node, Worker(data_dir=tmp_path) as other:
            await until(lambda: node.events)

            node.terminate()
            other.terminate()
            await until(lambda: "let go" in node.events)
            ending = asyncio.create_task(node.end_lifespan())
            await asyncio.sleep(0.3)

            assert await other.publish()
            assert (await other.drm.probes().answer("/readyz")).status == 503
            assert not ending.done()
            await other.end_lifespan()
            await until(ending.done)
            assert other.events == []

    asyncio.run(program())


@pytest.mark.usefixtures("_in_web_workers")
def test_worker_that_stays_takes_over_and_serves_the_calls_of_the_stopping_one(tmp_path):
    async def program():
        async with Worker(data_dir=tmp_path) as node, Worker(data_dir=tmp_path) as other:
            await until(lambda: node.events)

            node.terminate()

            async with asyncio.timeout(PATIENCE_S / 2):
                while not other.events:
                    assert await node.publish()
            assert await node.publish()
            assert (node.events, other.events) == (["held", "let go"], ["held"])

    asyncio.run(program())


@pytest.mark.usefixtures("_in_web_workers")
def test_worker_that_stays_does_not_wait_for_a_task_of_delay_stop(tmp_path):
    async def program():
        async with Worker(data_dir=tmp_path, drain_timeout=3600) as node, Worker(data_dir=tmp_path) as other:
            await until(lambda: node.events)
            delay_stop(saving := asyncio.create_task(asyncio.Event().wait()))

            node.terminate()
            ending = asyncio.create_task(node.end_lifespan())
            try:
                await until(lambda: other.events)
                assert not ending.done()
            finally:
                saving.cancel()
                await ending

    asyncio.run(program())


@pytest.mark.usefixtures("_in_web_workers")
@pytest.mark.parametrize(("settings", "error"), [({}, "Set data_dir"), ({"drain_timeout": 0.01}, "cannot reach")])
def test_stopping_worker_does_not_wait_for_a_node_that_will_not_return(settings, error):
    async def program():
        async with Worker(**settings) as node, Worker(**settings) as other:
            await until(lambda: node.events)

            node.terminate()
            other.terminate()
            await until(lambda: node.drm._web._workers.is_over if settings else "let go" in node.events)

            with pytest.raises(Unavailable, match=error):
                await other.publish()

    asyncio.run(program())
