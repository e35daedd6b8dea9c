"""
Run a node as a `pydrm run` subprocess with its own configuration file.

Tests interact with the node as an operator would: through signals, the command line and the logs.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

import attrs

from pydrm.client.client import Client
from pydrm.errors import DrmError
from pydrm.results import ClusterStatus

__all__ = ["Answer", "NodeProcess", "run_cli"]

PROGRAM = (sys.executable, "-m", "pydrm")
CLI_TIMEOUT_S = 30.0
STATUS_TIMEOUT_S = 5.0


@attrs.frozen
class Answer:
    """The exit code and the output of a command."""

    exit_code: int
    stdout: str
    stderr: str

    def json(self) -> Any:
        return json.loads(self.stdout)


class NodeProcess:
    """
    A node's configuration, data directory, log file and, while it is running, its process.

    Methods that act on the process return the `time.monotonic()` value from just before the action. The third party's
    connection log uses the same clock.

    Attributes:
        name: The node's name.
        admin: The URL of its admin API.
        data_dir: Its data directory.
        start_process: The callable that starts the process. It takes the arguments of `subprocess.Popen`.
    """

    start_process: ClassVar[Callable[..., subprocess.Popen[bytes]]] = subprocess.Popen

    def __init__(
        self,
        settings: Mapping[str, Any],
        directory: Path,
        *,
        data_dir: Path | None = None,
        program: Sequence[str] = PROGRAM,
    ) -> None:
        """
        Write the configuration file into *directory*. Nothing is started.

        Args:
            settings: The contents of the file, including `peers` and `resources`; `data_dir` is filled in.
            data_dir: The data directory. Defaults to a subdirectory of *directory*.
            program: The command to run in place of `pydrm`.
        """
        self.name: str = settings["node"]
        self.admin = f"http://{settings['admin']}"
        self.data_dir = data_dir or directory / f"data-{self.name}"
        self._program = tuple(program)
        self._config_path = directory / f"{self.name}.toml"
        self._log_path = directory / f"{self.name}.log"
        self._process: subprocess.Popen[bytes] | None = None
        stored = {"data_dir": ":memory:" if "discover" in settings else str(self.data_dir)}
        self._config_path.write_text(_toml(stored | dict(settings)), encoding="utf-8")
        self._log_path.touch()

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        """The PID of the current or most recent process; 0 before the first start."""
        return self._process.pid if self._process is not None else 0

    def start(self) -> float:
        """Start the process without waiting for it to be ready."""
        if self.running:
            raise RuntimeError(f"node {self.name} is already running")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYDRM_")}
        started_s = time.monotonic()
        with self._log_path.open("ab") as log:
            self._process = self.start_process(
                [*self._program, "run", str(self._config_path)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                start_new_session=True,  # Ctrl-C must reach only this process, which stops the nodes itself
            )
        return started_s

    def kill(self) -> float:
        """Send SIGKILL and wait for the process to exit."""
        killed_at_s = self._signal(signal.SIGKILL)
        self.wait(timeout_s=10)
        return killed_at_s

    def terminate(self) -> float:
        """Send SIGTERM. Use `wait` to wait for the process to exit."""
        return self._signal(signal.SIGTERM)

    def freeze(self) -> float:
        """Send SIGSTOP: the process stops, and its sockets stay open."""
        return self._signal(signal.SIGSTOP)

    def wait_frozen(self, *, timeout_s: float = 10.0) -> None:
        """
        Wait until all threads of the process have stopped and their system calls have finished.

        Raises:
            TimeoutError: A thread is still running.
        """
        deadline_s = time.monotonic() + timeout_s
        while any(_state(thread) != "T" for thread in Path(f"/proc/{self.pid}/task").iterdir()):
            if time.monotonic() > deadline_s:
                raise TimeoutError(f"node {self.name} is still running after {timeout_s} s")
            time.sleep(0.005)

    def thaw(self) -> float:
        """Send SIGCONT."""
        return self._signal(signal.SIGCONT)

    def wait(self, *, timeout_s: float) -> int:
        """
        Wait for the process to exit and return its exit code, which is negative if a signal killed it.

        Raises:
            TimeoutError: The process is still running.
        """
        assert self._process is not None
        try:
            return self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"node {self.name} is still running after {timeout_s} s:\n{self.log_tail()}") from None

    def wipe(self) -> None:
        """Delete the data directory, as if the disk had been replaced. The process must not be running."""
        assert not self.running
        shutil.rmtree(self.data_dir)

    def cli(self, *arguments: str, stdin: str = "", timeout_s: float = CLI_TIMEOUT_S) -> Answer:
        """Run `pydrm` with *arguments* against this node's admin API."""
        return run_cli(*arguments, "--admin", self.admin, stdin=stdin, timeout_s=timeout_s)

    def status(self) -> ClusterStatus | None:
        """Return the status from the node's admin API, or None if the request fails."""
        try:
            return Client(self.admin, timeout=STATUS_TIMEOUT_S).status()
        except DrmError:
            return None

    def log(self) -> str:
        """Return the node's log output, across all restarts."""
        return self._log_path.read_text(encoding="utf-8", errors="replace")

    def log_tail(self, lines: int = 30) -> str:
        return "\n".join(f"[{self.name}] {line}" for line in self.log().splitlines()[-lines:])

    def _signal(self, number: signal.Signals) -> float:
        if not self.running or self._process is None:
            raise RuntimeError(f"node {self.name} is not running:\n{self.log_tail()}")
        now_s = time.monotonic()
        self._process.send_signal(number)
        return now_s


def run_cli(*arguments: str, stdin: str = "", timeout_s: float = CLI_TIMEOUT_S) -> Answer:
    """Run `pydrm` with *arguments*, and wait for it."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYDRM_")}
    done = subprocess.run(
        [*PROGRAM, *arguments],
        check=False,
        input=stdin,
        capture_output=True,
        text=True,
        env=environment,
        timeout=timeout_s,
    )
    return Answer(done.returncode, done.stdout, done.stderr)


def _state(thread: Path) -> str:
    """Return the state of a thread as one letter, see proc_pid_stat(5)."""
    return (thread / "stat").read_text().rpartition(")")[2].split()[0]


def _toml(settings: Mapping[str, Any]) -> str:
    """Return a configuration file with *settings*."""
    plain = {name: value for name, value in settings.items() if name not in ("peers", "resources")}
    lines = ["[pydrm]", *_pairs(plain)]
    if "peers" in settings:
        lines += ["", "[pydrm.peers]", *_pairs(settings["peers"])]
    for resource in settings.get("resources", ()):
        lines += ["", "[[pydrm.resources]]", *_pairs(resource)]
    return "\n".join(lines) + "\n"


def _pairs(values: Mapping[str, Any]) -> Iterable[str]:
    return (f"{_value(name)} = {_value(value)}" for name, value in values.items())


def _value(value: Any) -> str:
    """Return *value* in TOML, which writes strings, numbers, booleans and arrays like JSON, but not tables."""
    if isinstance(value, Mapping):
        return "{" + ", ".join(_pairs(value)) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(_value(item) for item in value) + "]"
    return json.dumps(value, ensure_ascii=False)
