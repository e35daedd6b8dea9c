import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import pydrm
from pydrm.cli.systemd import keep_alive, notify
from tests.support.waiting import PATIENCE_S


@pytest.fixture
def service_manager(tmp_path: Path) -> Iterator[socket.socket]:
    """Stands in for systemd."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(PATIENCE_S)
        yield listener


def told(service_manager: socket.socket) -> list[str]:
    return service_manager.recv(4096).decode().splitlines()


def test_a_node_is_ready_when_it_has_joined_and_stops_after_a_signal(
    tmp_path: Path, service_manager: socket.socket
) -> None:
    environment = os.environ | {
        "NOTIFY_SOCKET": str(tmp_path / "notify"),
        "PYTHONPATH": str(Path(pydrm.__file__).parents[1]),
        "PYDRM_CLUSTER": "orders",
        "PYDRM_NODE": "a",
    }
    with subprocess.Popen(
        [sys.executable, "-m", "pydrm", "run"], env=environment, stderr=subprocess.PIPE, cwd=tmp_path
    ) as process:
        try:
            before = [told(service_manager), told(service_manager)]
            process.send_signal(signal.SIGTERM)
            after = told(service_manager)
            process.communicate(timeout=PATIENCE_S)
        finally:
            process.kill()

    assert before == [["STATUS=joining"], ["READY=1", "STATUS=joined"]]
    assert after == ["STOPPING=1", "STATUS=handing over"]
    assert process.returncode == 0


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has abstract addresses")
def test_abstract_socket_address_is_supported(monkeypatch: pytest.MonkeyPatch) -> None:
    name = f"pydrm-test-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(f"\0{name}")

        notify("READY=1")

        listener.settimeout(PATIENCE_S)
        assert told(listener) == ["READY=1"]


def test_missing_service_manager_is_not_an_error(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "nobody"))

    notify("READY=1")


def test_watchdog_is_pinged_while_the_loop_is_responsive(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, service_manager: socket.socket
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    monkeypatch.setenv("WATCHDOG_USEC", "2000")

    async def heard() -> list[list[str]]:
        alive = asyncio.create_task(keep_alive())
        signs = [await asyncio.to_thread(told, service_manager) for _ in range(3)]
        alive.cancel()
        return signs

    assert asyncio.run(heard()) == [["WATCHDOG=1"]] * 3


@pytest.mark.parametrize("wanted", [{}, {"WATCHDOG_USEC": "2000", "WATCHDOG_PID": "1"}])
def test_no_pings_without_a_watchdog_for_this_process(monkeypatch: pytest.MonkeyPatch, wanted: dict[str, str]) -> None:
    """The variables of another process may have been inherited."""
    monkeypatch.delenv("WATCHDOG_USEC", raising=False)
    for name, value in wanted.items():
        monkeypatch.setenv(name, value)

    asyncio.run(asyncio.wait_for(keep_alive(), PATIENCE_S))
