"""
Run the third-party server in a subprocess and read its connection log.

In a separate process, the server is not delayed by the tests or the nodes, so its timestamps are accurate.
"""

import math
import subprocess
import sys
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Self

from pydrm.testing.diary import Diary, DiaryEntry

__all__ = ["Witness"]

POLL_INTERVAL_S = 0.02


class Witness:
    """
    Context manager that starts the third-party server, reads its connection log, and stops it.

    Methods block, so do not call them from an event loop.
    """

    def __init__(
        self,
        directory: Path,
        *,
        host: str = "127.0.0.1",
        accept_delay_s: float = 0.0,
        accepts_per_s: float = math.inf,
        tls: Path | None = None,
        send_every_s: float = 0.0,
    ) -> None:
        """
        The connection log and the server's stderr are written to *directory*. *host* is a local IPv4 address. The
        server delays each handshake by *accept_delay_s*, and uses TLS if *tls* is a PEM file with certificate and key.
        With *send_every_s*, it sends each client a message at that interval. *accepts_per_s* limits handshakes.
        """
        self._tls = tls
        self._send_every_s = send_every_s
        self._accept_delay_s = accept_delay_s
        self._accepts_per_s = accepts_per_s
        self._host = host
        self._path = directory / "diary.jsonl"
        self._log_path = directory / "third_party.log"
        self._process: subprocess.Popen[str] | None = None
        self._diary = Diary()
        self._read_bytes = 0
        self.port = 0

    @property
    def url(self) -> str:
        """The `url` field for a websocket resource that connects to the server."""
        return f"{'wss' if self._tls else 'ws'}://{self._host}:{self.port}/r/{{id}}?node={{node}}&token={{token}}"

    @property
    def written_bytes(self) -> int:
        """The size of the connection log, obtained without reading it."""
        return self._path.stat().st_size

    def resources(self, count: int, *, prefix: str = "r") -> list[dict[str, object]]:
        """Return definitions of *count* websocket resources (r1, r2 and so on) that connect to the server."""
        return [{"id": f"{prefix}{number}", "kind": "websocket", "url": self.url} for number in range(1, count + 1)]

    def start(self) -> None:
        self._path.touch()
        options = ["--host", self._host, "--log", str(self._path), "--accept-delay", str(self._accept_delay_s)]
        options += ["--send-every", str(self._send_every_s), "--handshake-rate", str(self._accepts_per_s)]
        if self._tls is not None:
            options += ["--tls", str(self._tls)]
        with self._log_path.open("wb") as log:
            # Its standard input is a pipe from this process, so it exits with this process, even after a crash.
            self._process = subprocess.Popen(
                [sys.executable, "-m", "pydrm.testing.third_party", *options],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
            )
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise RuntimeError(f"the third party did not start:\n{self._log_path.read_text()}")
        self.port = int(line)

    def diary(self) -> Diary:
        """Read any new entries and return the connection log."""
        with self._path.open("rb") as file:
            file.seek(self._read_bytes)
            new = file.read()
        whole = new[: new.rfind(b"\n") + 1]  # the last line may be half written
        self._read_bytes += len(whole)
        for line in whole.splitlines():
            self._diary.record(DiaryEntry.from_line(line.decode()))
        return self._diary

    def wait_until(self, condition: Callable[[Diary], bool], *, timeout_s: float) -> bool:
        """Poll the connection log. Return whether *condition* became true within *timeout_s*."""
        deadline_s = time.monotonic() + timeout_s
        while not condition(self.diary()):
            if time.monotonic() > deadline_s:
                return False
            time.sleep(POLL_INTERVAL_S)
        return True

    def wait_settled(
        self, resources: Collection[str], nodes: Collection[str], since_s: float, *, timeout_s: float
    ) -> float:
        """Wait until *resources* are balanced across *nodes*, each held once. Return that time, or infinity."""

        def settled(diary: Diary) -> bool:
            # The number of connections is compared first, because that is cheap.
            return sum(diary.loads().values()) == len(resources) and diary.settled(resources, nodes, since_s) < math.inf

        self.wait_until(settled, timeout_s=timeout_s)
        return self._diary.settled(resources, nodes, since_s)

    def wait_back(self, resources: Collection[str], since_s: float, *, timeout_s: float) -> float:
        """
        Wait until each of *resources* has lost its holder after *since_s* and is held again.

        Return the time at which the last one recovered, or infinity on timeout.
        """

        def back(diary: Diary) -> bool:
            gaps = diary.gaps(resources, since_s)
            return {gap.resource for gap in gaps} == set(resources) and all(gap.until_s < math.inf for gap in gaps)

        if not self.wait_until(back, timeout_s=timeout_s):
            return math.inf
        return max(gap.until_s for gap in self._diary.gaps(resources, since_s))

    def watch(self, seconds: float) -> Diary:
        """Sleep for *seconds* and return the connection log. Useful to check that something does not happen."""
        time.sleep(seconds)
        return self.diary()

    def close(self) -> None:
        if self._process is None:
            return
        self._process.kill()
        self._process.communicate()
        self._process = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
