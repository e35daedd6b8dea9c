"""
What a signal does to a process that has a node.
"""

import asyncio
import contextlib
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import uvicorn
from starlette.applications import Starlette

from pydrm import ConfigurationError, Hold, Resource, ResourceManager, Unavailable
from pydrm.manager.lifecycle import signals
from pydrm.manager.lifecycle.signals import until_signal, watch_sigterm
from pydrm.testing.ports import Ports
from tests.support.waiting import PATIENCE_S, until

HEEDED = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


@pytest.fixture(autouse=True)
def _restored() -> Iterator[None]:
    before = {number: signal.getsignal(number) for number in HEEDED}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.parametrize("has_terminal", [True, False])
@pytest.mark.parametrize("number", HEEDED, ids=lambda number: number.name)
def test_first_signal_ends_the_block_and_the_program_continues(
    number: signal.Signals, monkeypatch: pytest.MonkeyPatch, *, has_terminal: bool
):
    monkeypatch.setattr(os, "isatty", lambda fd: has_terminal and fd == 2)

    async def program() -> list[str]:
        events: list[str] = []
        async with until_signal():
            asyncio.get_running_loop().call_soon(os.kill, os.getpid(), number)
            try:
                await asyncio.Event().wait()
            finally:
                events.append("ended")
        events.append("goes on")
        return events

    got_sigterm = watch_sigterm()

    assert asyncio.run(program()) == ["ended", "goes on"]
    counts_as_sigterm = number == signal.SIGTERM or (number == signal.SIGINT and not has_terminal)
    assert (got_sigterm(), watch_sigterm()()) == (counts_as_sigterm, False)


def test_signals_within_a_second_count_as_one(monkeypatch: pytest.MonkeyPatch):
    exits: list[tuple[float, int]] = []
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(signals, "time", clock)
    monkeypatch.setattr(os, "_exit", lambda code: exits.append((clock.now, code)))

    async def program() -> None:
        async with until_signal():
            for now, number in [(0, signal.SIGINT), (0.3, signal.SIGINT), (0.9, signal.SIGTERM), (1.1, signal.SIGINT)]:
                clock.now = now
                signal.raise_signal(number)
            await asyncio.Event().wait()

    asyncio.run(program())

    assert exits == [(1.1, 128 + signal.SIGINT)]


def test_a_signal_that_was_ignored_stays_ignored():
    """As under `nohup`, where the process must outlive the login session."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)

    async def program() -> None:
        async with until_signal():
            os.kill(os.getpid(), signal.SIGHUP)
            for _ in range(10):
                await asyncio.sleep(0)

    asyncio.run(program())

    assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN


def test_a_timeout_of_the_app_is_not_taken_for_a_signal():
    async def program() -> None:
        async with until_signal():
            raise TimeoutError("of the app")

    with pytest.raises(TimeoutError, match="of the app"):
        asyncio.run(program())


def test_non_main_thread_is_rejected_with_a_remedy():
    refused: list[BaseException] = []

    async def program() -> None:
        async with until_signal():
            pass

    def run() -> None:
        try:
            asyncio.run(program())
        except ConfigurationError as error:
            refused.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join(30)

    assert "async with" in str(refused[0])


def test_run_starts_the_node_and_stops_it_on_a_signal():
    async def program() -> None:
        drm = ResourceManager(cluster="orders", node="a")

        @drm.handler("held")
        async def held(hold: Hold) -> None:
            hold.ready()
            await asyncio.Event().wait()

        running = asyncio.create_task(drm.run())
        await asyncio.sleep(0)
        await drm.start()
        await drm.add(Resource("r1", kind="held"))
        os.kill(os.getpid(), signal.SIGTERM)
        await running
        with pytest.raises(Unavailable, match="is not running"):
            await drm.remove("r1")

    asyncio.run(program())


# --- `async with`, without `run` -------------------------------------------------------------------------------------


async def held_until_left(events: list[str], *, then: Callable[[ResourceManager], Awaitable[None]]) -> None:
    """Hold a resource, await *then*, and note when the resource is closed."""
    drm = ResourceManager(cluster="orders", node="a")

    @drm.handler("held")
    async def held(hold: Hold) -> None:
        hold.ready()
        try:
            await asyncio.Event().wait()
        finally:
            events.append("handed over" if hold.valid else "lost")

    async with drm:
        await drm.add(Resource("r1", kind="held"))
        await until(lambda: drm.resources()[0]["state"] == "open")
        await then(drm)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP], ids=lambda number: number.name)
def test_signal_before_run_hands_over_and_exits(number: signal.Signals):
    events: list[str] = []

    async def signalled(drm: ResourceManager) -> None:
        os.kill(os.getpid(), number)
        # As `timeout` does: to the process, and to its group.
        asyncio.get_running_loop().call_soon(os.kill, os.getpid(), number)
        await drm.wait_closed()

    with pytest.raises(SystemExit) as ended:
        asyncio.run(held_until_left(events, then=signalled))

    assert events == ["handed over"]
    assert ended.value.code == 0
    assert signal.getsignal(number) is signal.SIG_DFL


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("is_nested", [False, True], ids=["one manager", "two managers"])
@pytest.mark.parametrize(("number", "ending"), [(signal.SIGTERM, SystemExit), (signal.SIGINT, KeyboardInterrupt)])
def test_signal_that_uvicorn_raises_again_does_not_interrupt_the_handover(number, ending, is_nested):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    events: list[str] = []

    async def serve(drm: ResourceManager) -> None:
        asyncio.get_running_loop().call_soon(signal.raise_signal, number)
        await uvicorn.Server(uvicorn.Config(Starlette(), host="127.0.0.1", port=0, log_config=None)).serve()

    async def program() -> None:
        async with ResourceManager(cluster="other", node="a") if is_nested else contextlib.nullcontext():
            try:
                await held_until_left(events, then=serve)
            finally:
                events.append("left")

    with pytest.raises(ending):
        asyncio.run(program())

    assert events == ["handed over", "left"]


def test_cancellation_and_second_signal_do_not_wait_for_the_handover(monkeypatch: pytest.MonkeyPatch):
    events: list[object] = []
    monkeypatch.setattr(signals, "ONE_SIGNAL_S", -1)
    monkeypatch.setattr(os, "_exit", events.append)

    async def program() -> None:
        drm = ResourceManager(cluster="orders", node="a", close_timeout=PATIENCE_S)
        task, may_close = asyncio.current_task(), asyncio.Event()

        @drm.handler
        async def slow(hold: Hold) -> None:
            hold.ready()
            try:
                await asyncio.Event().wait()
            finally:
                if "left" not in events:  # afterwards, the signal would kill pytest
                    signal.raise_signal(signal.SIGTERM)
                    task.cancel()
                await may_close.wait()
                events.append("closed")

        with contextlib.suppress(SystemExit):
            async with drm:
                await drm.add(Resource("r1", kind="slow"))
                await until(lambda: drm.resource("r1")["state"] == "open")
                signal.raise_signal(signal.SIGTERM)
        events.append("left")
        may_close.set()
        await drm.stop()

    asyncio.run(program())

    assert events == [128 + signal.SIGTERM, "left", "closed"]


def test_signal_while_waiting_for_quorum_exits(tmp_path: Path):
    async def program() -> None:
        asyncio.get_running_loop().call_later(0.2, os.kill, os.getpid(), signal.SIGTERM)
        peers = {"b": "127.0.0.1:1", "c": "127.0.0.1:2"}
        with Ports() as ports:
            bind = f"127.0.0.1:{ports.reserve()}"
            async with ResourceManager(cluster="x", node="a", bind=bind, peers=peers, data_dir=tmp_path):
                pass

    with pytest.raises(SystemExit):
        asyncio.run(program())


def test_app_signal_handler_is_not_replaced():
    """As in a web server."""
    events: list[str] = []
    signal.signal(signal.SIGTERM, lambda number, frame: events.append("the app's"))

    async def signalled(drm: ResourceManager) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(0.05)
        events.append("goes on")

    asyncio.run(held_until_left(events, then=signalled))

    assert events == ["the app's", "goes on", "handed over"]


@pytest.mark.costly
@pytest.mark.parametrize("runs", [True, False], ids=["run", "async with"])
def test_a_signal_for_a_forked_child_ends_the_child_alone(*, runs: bool):
    """A process pool stops its workers this way. They share the event loop's signal wakeup sockets."""
    events: list[str] = []

    async def end_a_child(drm: ResourceManager) -> None:
        running = asyncio.create_task(drm.run() if runs else drm.wait_closed())
        await asyncio.sleep(0.05)
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(PATIENCE_S,))
        child.start()
        child.terminate()
        await asyncio.to_thread(child.join, PATIENCE_S)
        events.append(f"the child ended with {child.exitcode}")
        await asyncio.sleep(0.05)
        assert not running.done()
        events.append("the node goes on")
        running.cancel()

    asyncio.run(held_until_left(events, then=end_a_child))

    assert events == ["the child ended with -15", "the node goes on", "handed over"]
