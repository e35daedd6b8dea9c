"""Unix sockets whose paths are too long for a socket address, on Linux and as on macOS, which has no /proc."""

import socket
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from pydrm.system import unix_socket
from tests.support.waiting import PATIENCE_S


@pytest.fixture
def path(tmp_path: Path) -> Path:
    directory = tmp_path / ("d" * 120)
    directory.mkdir()
    return directory / "node.sock"


@pytest.fixture
def no_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unix_socket, "_DESCRIPTORS", Path("/no/such/directory"))


@pytest.mark.parametrize("is_relative", [False, True])
@pytest.mark.parametrize("has_proc", [True, False])
def test_a_long_path_works(
    path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, has_proc: bool, is_relative: bool
) -> None:
    if not has_proc:
        request.getfixturevalue("no_proc")
    monkeypatch.chdir(path.parents[1])
    given = path.relative_to(path.parents[1]) if is_relative else path

    with unix_socket.listening(given) as listener, unix_socket.connected(given, PATIENCE_S) as client:
        listener.setblocking(True)
        client.sendall(b"!")
        with listener.accept()[0] as server:
            assert server.recv(1) == b"!"

    assert [*path.parent.iterdir()] == [path]


@pytest.mark.usefixtures("no_proc")
@pytest.mark.parametrize(
    ("method", "use"), [("bind", unix_socket.listening), ("connect", lambda path: unix_socket.connected(path, 1))]
)
def test_the_link_is_private_and_is_removed_after_an_error(
    path: Path, monkeypatch: pytest.MonkeyPatch, method: str, use: Callable[[Path], object]
) -> None:
    seen = {}

    def fail(_: socket.socket, address: str) -> None:
        directory = Path(address).parents[1]
        seen[directory] = stat.S_IMODE(directory.lstat().st_mode)
        raise PermissionError

    monkeypatch.setattr(socket.socket, method, fail)
    (path.parent / "journal").touch()

    with pytest.raises(PermissionError):
        use(path)

    [(directory, mode)] = seen.items()
    assert mode == 0o700
    assert not directory.exists()
    assert (path.parent / "journal").exists()
