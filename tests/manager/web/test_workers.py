"""The directory in which the workers of a web server meet, and its socket."""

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


def test_it_is_shared_and_goes_with_the_last_of_its_users():
    first, second = SharedTempDir("x"), SharedTempDir("x")
    (first.path / "note").write_text("hello")

    first.leave()
    assert (second.path / "note").read_text() == "hello"

    second.leave()
    assert not second.path.exists()


def test_what_a_crash_has_left_there_is_gone(place: Path):
    """A container that starts again has the same process ids as before."""
    left = place / f"pydrm-{os.geteuid()}-x"
    (left / "data").mkdir(parents=True)
    (left / "data" / "journal").write_text("old")

    assert [path.name for path in SharedTempDir("x").path.iterdir()] == ["users"]


def test_a_directory_of_somebody_else_is_refused(place: Path):
    """The directory for temporary files is everybody's."""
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
