"""The directory and socket that a server's web workers share."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest

from pydrm import ConfigurationError
from pydrm.manager.web.workers import SharedTempDir
from pydrm.system.unix_socket import connected, listening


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


def test_crash_leftovers_are_removed(place: Path):
    """A container that starts again has the same process ids as before."""
    left = place / f"pydrm-{os.geteuid()}-x"
    (left / "data").mkdir(parents=True)
    (left / "data" / "journal").write_text("old")

    assert [path.name for path in SharedTempDir("x").path.iterdir()] == ["users"]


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
