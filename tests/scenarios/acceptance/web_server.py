"""A real web server with several workers, which runs `workers_app`."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.support.waiting import poll_interval

ROOT = Path(__file__).parents[3]
PATIENCE_S = 100.0
APP = "tests.scenarios.acceptance.workers_app:app"
WORKERS = 4
SERVERS = {
    "uvicorn": ["uvicorn", APP, "--port", "0", "--workers", str(WORKERS), "--timeout-worker-healthcheck", "30"],
    "gunicorn": ["gunicorn", APP, "--worker-class", "asgi", "--bind", "127.0.0.1:0", "--workers", str(WORKERS)],
}
PRELOADED = [*SERVERS["gunicorn"], "--preload"]
# What each worker adds, and what it adds and removes.
KEPT = ["r0", "r1", "r2", "r3"]


class Server:
    """A web server with several workers, each of which can be asked by its process id."""

    def __init__(self, directory: Path, command: Sequence[str], *, with_data_dir: bool, **variables: str) -> None:
        self._sockets = directory / "w"
        self._sockets.mkdir()
        environment = {"WORKERS": str(self._sockets), "PYTHONPATH": str(ROOT), "TMPDIR": str(directory)}
        if with_data_dir:
            environment["PYDRM_DATA_DIR"] = str(directory / "data")
        self.log = directory / "server.log"
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", *command],
                env=os.environ | environment | variables,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def ask(self, worker: int, method: str, *arguments: object) -> Any:
        """Have *worker* call a method of its manager; return the result."""
        response = self.attempt(worker, method, *arguments)
        assert "error" not in response, f"{method}{arguments}: {response['error']}\n{self.log.read_text()[-3000:]}"
        return response["result"]

    def attempt(self, worker: int, method: str, *arguments: object) -> dict[str, Any]:
        """Like `ask`, but return the "result", or the "error" and how many "waits" have blocked the worker's loop."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(PATIENCE_S)
            connection.connect(str(self._sockets / str(worker)))
            connection.sendall(json.dumps([method, arguments]).encode() + b"\n")
            return json.loads(b"".join(iter(lambda: connection.recv(65536), b"")))

    def workers(self) -> list[int]:
        """Return the workers that run, as soon as there are enough."""
        return self._wait(lambda: found if len(found := self._living()) == WORKERS else None)

    def node(self) -> int:
        """Return the worker that is the node, as soon as it holds something."""

        def look() -> int | None:
            return next((worker for worker in self._living() if self.ask(worker, "holds", KEPT[0])), None)

        return self._wait(look)

    def wait_resources(self, worker: int, wanted: list[str]) -> None:
        """Return when *worker* has the resources *wanted*. Those that were removed are listed until they are closed."""
        self._wait(lambda: [row["id"] for row in self.ask(worker, "resources")] == wanted or None)

    def wait_rejected(self, worker: int, why: str) -> None:
        """Return when a query in *worker* raises Unavailable without waiting, and says *why*. None may be empty."""

        def look() -> bool | None:
            response = self.attempt(worker, "resources")
            assert response.get("result") or response["is_unavailable"], response
            return (why in response.get("error", "") and response["waits"] == 0) or None

        self._wait(look)

    def wait_told(self) -> list[int]:
        """Wait until `drm.watch()` has yielded the whole history in all workers, and return it."""

        def look() -> list[int] | None:
            told = [self.ask(worker, "watched") for worker in self._living()]
            newest = max(entry["number"] for entry in self.ask(self.node(), "history"))
            return told[0] if all(one == told[0] and one[-1:] == [newest] for one in told) else None

        return self._wait(look)

    @contextlib.contextmanager
    def busy(self, worker: int) -> Iterator[None]:
        """Keep the lifespan of *worker* from ending."""
        marker = self._sockets / f"{worker}.busy"
        marker.touch()
        yield
        marker.unlink()

    def terminate(self) -> None:
        self._process.send_signal(signal.SIGTERM)

    def stop(self) -> int:
        self.terminate()
        return self.wait()

    def wait(self) -> int:
        return self._process.wait(PATIENCE_S)

    def close(self) -> None:
        # At once, because a server replaces a worker that it misses.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def _living(self) -> list[int]:
        return [int(path.name) for path in self._sockets.iterdir() if listens(path)]

    def _wait[T](self, look: Callable[[], T | None]) -> T:
        deadline_s = time.monotonic() + PATIENCE_S
        while (found := look()) is None:
            assert time.monotonic() < deadline_s, self.log.read_text()[-3000:]
            time.sleep(poll_interval(0.05))
        return found


def listens(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as connection:
        return connection.connect_ex(str(path)) == 0
