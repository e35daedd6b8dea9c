"""A process that runs cases on one version of pydrm, or on the naive client. `trial` is its program."""

import contextlib
import os
import pickle
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import get_args

from benchmarks.compare.versions import install
from benchmarks.providers.case import Case, Kind
from benchmarks.providers.provider import Result
from tests.scenarios.compatibility.history import ROOT

NAIVE = "naive"


class TrialFailed(Exception):
    def __init__(self, worker: Worker, error: str) -> None:
        super().__init__(f"failed on {worker.version}: {error}")
        self.worker = worker


class Worker:
    def __init__(self, version: str, process: subprocess.Popen[bytes]) -> None:
        self.version = version
        self._process = process
        self._results: dict[Case, Result] = {}

    def run(self, case: Case) -> Result:
        """Return the result of *case*, which only runs the first time. Raises `TrialFailed`."""
        if case not in self._results:
            try:
                os.write(self._process.stdin.fileno(), pickle.dumps((case, self.version == NAIVE)))
                reply = pickle.load(self._process.stdout)
            except BrokenPipeError, EOFError:
                reply = "its process has exited"
            if isinstance(reply, str):
                raise TrialFailed(self, reply)
            self._results[case] = reply
        return self._results[case]

    def check(self) -> None:
        """
        Raise `TrialFailed` unless each kind works at a healthy provider.

        pydrm retries after any error, including one in `shortcuts`. Such a baseline would make every subject look good.
        """
        for kind in get_args(Kind):
            result = self.run(Case(kind, 5, every_s=0 if kind == "websocket" else 5, after_s=10))
            if result.lost_s > 1:
                raise TrialFailed(self, f"a {kind} loses {result.lost_s:.0f} s at a healthy provider")


@contextlib.contextmanager
def running(version: str) -> Iterator[Worker]:
    """Start a worker for `NAIVE`, or for a version that `install` accepts. Raises `LookupError` for any other."""
    with tempfile.TemporaryDirectory(prefix="pydrm-providers-") as directory:
        if version != NAIVE:
            install(version, Path(directory))
        with subprocess.Popen(
            [sys.executable, "-P", "-m", "benchmarks.providers.trial"],
            env={**os.environ, "PYTHONPATH": f"{directory}:{ROOT}", "PYTHONHASHSEED": "0", "TMPDIR": directory},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            process_group=0,
        ) as process:
            try:
                yield Worker(version, process)
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
