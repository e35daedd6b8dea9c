"""
`Terminal` follows a page's terminal instructions.

Files are written under the names shown above their blocks. Commands run in order, and long-running ones stay in the
background. Every port on the page is replaced by a free one.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from pydrm.testing.ports import Ports
from tests.scenarios.docs.pages import ROOT

__all__ = ["Terminal"]

PATIENCE_S = 60.0
STEP = re.compile(r"^(?:`(?P<file>[\w.]+)`:\n\n)?```(?P<language>\w+)\n(?P<text>.*?)^```$", re.DOTALL | re.MULTILINE)
PORT = re.compile(r"(?<=127\.0\.0\.1:)\d{4}|(?<=--port )\d{4}|(?<=PORT=)\d{4}|(?<=PYDRM_ADMIN=)\d{4}")
# The environment of the tests has what these install.
INSTALLS = ("pip install", "python3 -m venv", ". .venv")
GOES_ON = ("pydrm run", "third_party", "uvicorn", "python app.py", "python service.py", "shop.py")


class Terminal:
    """A context manager, which ends what it has started."""

    def __init__(self, page: str, directory: Path) -> None:
        self._directory = directory
        self._ends = contextlib.ExitStack()
        ports = self._ends.enter_context(Ports())
        text = (ROOT / page).read_text()
        self.ports = {port: str(ports.reserve()) for port in sorted(set(PORT.findall(text)))}
        self._commands = self._read(PORT.sub(lambda port: self.ports[port[0]], text))
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("PYDRM_")},
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
            "PYTHONPATH": str(ROOT),
            "PYTHONUNBUFFERED": "1",
            "PYDRM_ADMIN": f"http://127.0.0.1:{self.ports.get('8001', 8001)}",
        }
        self._background: dict[str, subprocess.Popen[bytes]] = {}

    def follow(self, *, until: str | None = None) -> None:
        """Do the remaining steps of the page: all of them, or up to and including the command *until*."""
        for command in self._commands:
            self._do(command)
            if until is not None and command.startswith(until):
                return
        assert until is None, f"the page has no command {until!r}"

    def run(self, command: str) -> str:
        """Run *command* until it succeeds, because nodes take a moment to start; return its stdout."""
        deadline_s = time.monotonic() + PATIENCE_S
        while True:
            run = self._started(command, subprocess.PIPE, subprocess.PIPE)
            output, errors = (data.decode() for data in run.communicate())
            if run.returncode == 0:
                return output
            assert time.monotonic() < deadline_s, f"{command}\n{output}{errors}\n{self._logs()}"
            time.sleep(0.2)

    def wait_for(self, text: str) -> None:
        """Return when a command in the background has printed *text*."""
        deadline_s = time.monotonic() + PATIENCE_S
        while text not in self.output():
            assert time.monotonic() < deadline_s, self._logs()
            time.sleep(0.2)

    def output(self) -> str:
        """Return what the commands in the background have printed so far."""
        return "".join(path.read_text() for path in sorted(self._directory.glob("*.log")))

    def kill(self, part: str) -> None:
        """Send SIGKILL to the command in the background that contains *part*."""
        [process] = [process for command, process in self._background.items() if part in command]
        _kill(process)

    def start(self, part: str) -> None:
        """Start the command that contains *part* again, after `kill`."""
        [command] = [command for command in self._background if part in command]
        self._do(command)

    def _read(self, page: str) -> Iterator[str]:
        """Yield the commands of *page*, and write each of its files on reaching it."""
        for step in STEP.finditer(page):
            if step["file"]:
                (self._directory / step["file"]).write_text(step["text"])
            elif step["language"] == "sh":
                yield from filter(None, step["text"].replace("\\\n", "").splitlines())

    def _do(self, command: str) -> None:
        if any(install in command for install in INSTALLS):
            return
        if command.startswith("export "):
            self._environment.update(word.split("=", 1) for word in command.split()[1:])
            return
        if not any(word in command for word in GOES_ON):
            self.run(command)
            return
        with (self._directory / f"{len(self._background)}.log").open("ab") as log:
            self._background[command] = self._started(command, log)
        self._ends.callback(_kill, self._background[command])

    def _started(self, command: str, output: object, errors: int = subprocess.STDOUT) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            ["sh", "-c", command],
            cwd=self._directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=output,  # type: ignore[arg-type] (a file or PIPE)
            stderr=errors,
            start_new_session=True,
        )

    def _logs(self) -> str:
        return "\n".join(f"{path.name}:\n{path.read_text()[-1500:]}" for path in sorted(self._directory.glob("*.log")))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._ends.close()


def _kill(process: subprocess.Popen[bytes]) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
