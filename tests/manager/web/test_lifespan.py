"""
`drm.lifespan`: a node that lives as long as a web server.
"""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from pydrm import ConfigurationError, DiskFailed, Resource, ResourceManager, Unavailable
from pydrm.manager.web.lifespan import lifespan
from pydrm.testing.ports import Ports
from tests.manager.web.app import holder
from tests.support.waiting import PATIENCE_S, until


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda number: number.name)
def test_server_signal_triggers_the_handover_and_reaches_the_server(server_signals: list[int], number: signal.Signals):
    async def program() -> None:
        drm, events = holder()
        async with drm.lifespan():
            await until(lambda: events)

            os.kill(os.getpid(), number)

            await until(lambda: events == ["held", "let go"])
        assert server_signals == [number]

    asyncio.run(program())


@pytest.mark.parametrize("first", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(
    ("has_terminal", "window_s", "passed_on"), [(False, PATIENCE_S, 1), (False, -1, 2), (True, PATIENCE_S, 2)]
)
def test_duplicate_sigint_without_a_terminal_does_not_reach_the_server(
    server_signals, monkeypatch, first, window_s, passed_on, has_terminal
):
    monkeypatch.setattr(os, "isatty", lambda _: has_terminal)
    monkeypatch.setattr("pydrm.manager.web.lifespan.ONE_SIGNAL_S", window_s)

    async def program() -> None:
        async with holder()[0].lifespan():
            signal.raise_signal(first)
            signal.raise_signal(signal.SIGINT)

    asyncio.run(program())

    assert server_signals == [first, signal.SIGINT][:passed_on]


def test_server_signal_handlers_are_restored(server_signals: list[int]):
    before = signal.getsignal(signal.SIGTERM)

    async def program() -> None:
        async with holder()[0].lifespan():
            assert signal.getsignal(signal.SIGTERM) is not before

    asyncio.run(program())

    assert signal.getsignal(signal.SIGTERM) is before


def test_handing_over_can_wait_for_the_end_of_the_lifespan(server_signals: list[int]):
    async def program() -> None:
        drm, events = holder()
        async with drm.lifespan(hand_over_at_signal=False):
            await until(lambda: events)

            os.kill(os.getpid(), signal.SIGTERM)

            await until(lambda: server_signals)
            await asyncio.sleep(0.1)
            assert drm.holds("r1")
        assert events == ["held", "let go"]

    asyncio.run(program())


def test_the_server_starts_without_the_other_replicas_and_stops_without_them(tmp_path: Path):
    """In a StatefulSet the others may start only once this server answers."""

    async def program(ports: Ports) -> None:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "ab"}
        drm, _ = holder(bind=peers["a"], peers=peers, data_dir=tmp_path)
        async with asyncio.timeout(PATIENCE_S), drm.lifespan():
            await until(lambda: "b cannot be reached" in drm.status()["problem"])

    with Ports() as ports:
        asyncio.run(program(ports))


def test_requests_that_come_before_the_node_has_begun_wait_for_it():
    """A server answers its first request some milliseconds after its start."""

    async def program() -> list[str | None]:
        drm, _ = holder()
        async with drm.lifespan():
            return [view.holder for view in await drm.add(Resource("r2", kind="held"))]

    assert asyncio.run(program()) == ["a"]


def test_a_setting_that_cannot_be_used_fails_the_start_of_the_server():
    drm = ResourceManager(cluster="orders", node="a", resources=[Resource("r1", kind="unknown")])

    async def program() -> None:
        async with drm.lifespan():
            raise AssertionError("the server has started")

    with pytest.raises(ConfigurationError, match="unknown"):
        asyncio.run(program())


class Failing:
    """A manager whose node fails when `fail` is set, before or after it has *joined*."""

    def __init__(self, *, joined: bool = True) -> None:
        self.fail = asyncio.Event()
        self._joined = joined

    async def start(self) -> None:
        if not self._joined:
            await self.wait_closed()

    async def stop(self) -> None: ...

    async def wait_closed(self) -> None:
        await self.fail.wait()
        raise DiskFailed("cannot write the journal: No space left on device")


@pytest.mark.parametrize("joined", [True, False])
def test_failed_node_stops_the_server_and_reports_once_without_logging(
    joined: bool, server_signals: list[int], capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
):
    """
    A process that passes its health checks without its node would never be restarted.

    A real manager's node reports its own failure once it has joined; see test_probes.py.
    """
    monkeypatch.setattr("logging.root.handlers", [])

    async def program() -> None:
        manager = Failing(joined=joined)
        async with lifespan(manager):
            manager.fail.set()
            await until(lambda: server_signals)

    asyncio.run(program())

    assert server_signals == [signal.SIGTERM]
    told = capfd.readouterr().err
    assert told.count("No space left on device") == told.count("\n") == (0 if joined else 1)


def test_a_process_without_a_server_is_not_ended():
    """Such as a test that enters the lifespan of its app."""

    async def program() -> None:
        manager = Failing()
        async with lifespan(manager):
            manager.fail.set()
            await asyncio.sleep(0.05)

    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    asyncio.run(program())


def test_a_node_that_the_app_stops_does_not_stop_the_server(server_signals: list[int]):
    async def program() -> None:
        drm, events = holder()
        async with drm.lifespan():
            await until(lambda: events)
            await drm.stop()
            await asyncio.sleep(0.05)
            with pytest.raises(Unavailable, match="is not running"):
                await drm.remove("r1")

    asyncio.run(program())

    assert server_signals == []
