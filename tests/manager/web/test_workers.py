"""The directory and socket that a server's web workers share."""

import asyncio
import fcntl
import itertools
import os
import shutil
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from pydrm import ConfigurationError
from pydrm.manager.web.workers import SharedTempDir, Workers
from pydrm.system.unix_socket import connected, listening
from tests.support.virtual_time import VirtualTime
from tests.support.waiting import PATIENCE_S


@pytest.fixture(autouse=True)
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return tmp_path


def test_directory_is_shared_and_removed_with_its_last_user():
    first, second = SharedTempDir("x"), SharedTempDir("x")
    (first.path / "note").write_text("hello")

    first.leave()
    assert (second.path / "note").read_text() == "hello"

    second.leave()
    assert not second.path.exists()


@pytest.mark.parametrize("has_third_user", [False, True])
@pytest.mark.parametrize(("first_calls", "second_calls"), list(itertools.product([1, 2, 3], [1, 2, 3, 4])))
def test_users_leave_at_the_same_time(
    first_calls: int, second_calls: int, monkeypatch: pytest.MonkeyPatch, *, has_third_user: bool
):
    """Each user pauses after that many calls of flock. Then the first one finishes, and then the second."""
    first, second = SharedTempDir("x"), SharedTempDir("x")
    third = SharedTempDir("x") if has_third_user else None
    flock, paused, resumed = fcntl.flock, threading.Semaphore(0), [threading.Event(), threading.Event()]
    calls_left = [first_calls, second_calls]

    def flock_and_pause(descriptor: int, operation: int) -> None:
        try:
            flock(descriptor, operation)
        finally:
            number = threads.index(threading.current_thread())
            calls_left[number] -= 1
            if not calls_left[number]:
                paused.release()
                resumed[number].wait(PATIENCE_S)

    def leave(user: SharedTempDir) -> None:
        user.leave()
        paused.release()

    threads = [threading.Thread(target=leave, args=(user,)) for user in (first, second)]
    with monkeypatch.context() as patch:
        patch.setattr("pydrm.manager.web.workers.fcntl", SimpleNamespace(**vars(fcntl) | {"flock": flock_and_pause}))
        for thread in threads:
            thread.start()
            assert paused.acquire(timeout=PATIENCE_S)
        for thread, event in zip(threads, resumed, strict=True):
            event.set()
            thread.join(PATIENCE_S)

    assert first.path.exists() == has_third_user
    if third is not None:
        third.leave()


def test_crash_leftovers_are_removed(place: Path):
    """A container that starts again has the same process ids as before."""
    left = place / f"pydrm-{os.geteuid()}-x"
    (left / "data").mkdir(parents=True)
    (left / "data" / "journal").write_text("old")

    assert [path.name for path in SharedTempDir("x").path.iterdir()] == ["users"]


def test_directory_in_use_is_kept_after_its_lock_file_was_deleted():
    first = SharedTempDir("x")
    (first.path / "note").write_text("hello")
    (first.path / "users").unlink()

    SharedTempDir("x").leave()

    assert (first.path / "note").read_text() == "hello"


def test_user_of_a_deleted_directory_leaves_its_replacement_alone():
    first = SharedTempDir("x")
    shutil.rmtree(first.path)
    second = SharedTempDir("x")

    first.leave()

    assert second.path.exists()


@pytest.mark.parametrize("platform", [sys.platform, "darwin"])
def test_waiting_worker_starts_no_node_after_the_directory_was_deleted(platform: str, monkeypatch: pytest.MonkeyPatch):
    async def scenario():
        monkeypatch.setattr(sys, "platform", platform)
        first, second = Workers("orders", "a", None), Workers("orders", "a", None)
        await first.until_turn(lambda: None)
        waiting = asyncio.create_task(second.until_turn(lambda: None))
        await asyncio.sleep(1)

        shutil.rmtree(first.data_dir.parent)
        await asyncio.sleep(5)
        assert not second.is_node

        first.close()
        await waiting
        second.close()

    with VirtualTime() as clock:
        clock.run(scenario())


def test_directory_of_another_user_is_rejected(place: Path):
    """The temp directory is writable by all users."""
    (place / f"pydrm-{os.geteuid()}-x").symlink_to(place)

    with pytest.raises(ConfigurationError, match="belongs to another user"):
        SharedTempDir("x")


def test_a_socket_may_have_a_path_of_any_length(place: Path):
    path = place / ("long" * 40) / "node.sock"
    path.parent.mkdir()

    with listening(path) as listener:
        listener.setblocking(True)
        accepted = threading.Thread(target=lambda: listener.accept()[0].sendall(b"hello"))
        accepted.start()
        with connected(path, 30) as client:
            assert client.recv(5) == b"hello"
        accepted.join()
