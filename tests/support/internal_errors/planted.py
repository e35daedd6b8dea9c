"""
Tests whose assertions all hold, while pydrm fails inside. `test_check.py` runs them in this order.

A bug is planted by calling one of pydrm's functions with None, so that no code of a test is in the traceback.
"""

import asyncio
import gc
import logging
import subprocess
import sys
import threading

import aiomqtt
import pytest
import uvloop

from pydrm import ResourceManager, Websocket
from pydrm.engine.disk.restore import restored
from pydrm.engine.runtime.host import _Threads
from pydrm.engine.runtime.mailbox import Mailbox
from pydrm.testing.background import Background, NodeFactory
from pydrm.testing.ports import Ports
from pydrm.testing.simulation import SimulatedCluster
from pydrm.text.escaping import one_line
from tests.support.waiting import wait_until

on_each_loop = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
garbage = []


def crash_a_kind() -> None:
    with pytest.MonkeyPatch.context() as patch, Background() as background, Ports() as ports:
        patch.setattr("pydrm.handlers.websocket.kind.WebsocketKind.run", restored)
        drm: ResourceManager = NodeFactory(background)()
        asyncio.run(drm.add(Websocket("feed", url=f"ws://127.0.0.1:{ports.reserve()}")))
        wait_until(lambda: "AttributeError" in str(drm.assignments()))


async def call_soon(callback, *arguments) -> None:
    asyncio.get_running_loop().call_soon(callback, *arguments)
    await asyncio.sleep(0)


async def leave_a_failed_future(error: type[Exception] = ConnectionResetError) -> None:
    garbage.append(asyncio.get_running_loop().create_future())
    garbage[-1].set_exception(error("disconnected"))


def test_fails_for_a_bug_event(caplog):
    """The log level doesn't matter."""
    caplog.set_level(logging.CRITICAL, "pydrm")
    asyncio.run(call_soon(lambda: Mailbox(asyncio.get_running_loop()).post(one_line, None)))


def test_fails_for_a_kind():
    crash_a_kind()


def test_fails_for_a_node_process():
    subprocess.run([sys.executable, "-m", "tests.support.internal_errors.planted"], env={}, check=True)


@on_each_loop
@pytest.mark.parametrize("arguments", [(None,), ()], ids=["raises", "cannot-be-called"])
def test_fails_for_a_callback(run, arguments):
    run(call_soon(one_line, *arguments))


@on_each_loop
def test_fails_for_a_task_that_is_cancelled_later(run):
    async def main() -> None:
        task = asyncio.create_task(restored(None, None))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    run(main())


def test_fails_for_a_future():
    asyncio.run(leave_a_failed_future())
    garbage.clear()


def test_fails_for_a_thread():
    thread = threading.Thread(target=one_line, args=(None,))
    thread.start()
    thread.join()


def test_fails_for_the_watchdog():
    def check() -> float:
        threads.stop()
        raise KeyError

    threads = _Threads.__new__(_Threads)
    threads._stopped = False
    threads._run(check)


def test_passes_for_an_app():
    asyncio.run(call_soon(lambda: one_line(None)))


def test_passes_for_a_future_of_an_sdk():
    asyncio.run(leave_a_failed_future(aiomqtt.MqttError))
    garbage.clear()


@pytest.mark.plants_bug
def test_passes_with_the_marker():
    asyncio.run(call_soon(one_line, None))
    asyncio.run(leave_a_failed_future())


def test_passes_and_leaves_garbage():
    asyncio.run(leave_a_failed_future())
    garbage.append(SimulatedCluster(1, nodes=1))
    garbage[-1].run(1.0)


def test_passes_and_collects_garbage():
    garbage.clear()
    gc.collect()


if __name__ == "__main__":
    crash_a_kind()
