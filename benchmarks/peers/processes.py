"""`Process`: a child whose processor time is known, also when it has ended."""

from __future__ import annotations

import compileall
import os
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pydrm

__all__ = ["Process", "compile_ahead", "machine_s"]

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


class Process:
    def __init__(self, command: Sequence[str], log: Path, directory: Path | None = None) -> None:
        with log.open("ab") as file:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, cwd=directory)
        self._ended_with_s: float | None = None
        self.log = log

    @property
    def running(self) -> bool:
        self._look(os.WNOHANG)
        return self._ended_with_s is None

    @property
    def processor_s(self) -> float:
        """The processor time of all its threads so far."""
        self._look(os.WNOHANG)
        if self._ended_with_s is not None:
            return self._ended_with_s
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / _TICKS_PER_S

    @property
    def resident_mb(self) -> float:
        pages = int(Path(f"/proc/{self._process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 1e6

    def send(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def end(self, number: signal.Signals = signal.SIGKILL) -> None:
        """Send *number* if it still runs, and return when it has ended."""
        if self.running:
            self.send(number)
            self._look(0)

    def _look(self, options: int) -> None:
        if self._ended_with_s is None:
            pid, status, usage = os.wait4(self._process.pid, options)
            if pid:
                self._ended_with_s = usage.ru_utime + usage.ru_stime
                self._process.returncode = os.waitstatus_to_exitcode(status)


def machine_s() -> float:
    """Return the processor time that all processes of this machine have used."""
    user, nice, system, _, _, *interrupts = map(int, Path("/proc/stat").read_text().split("\n")[0].split()[1:9])
    return (user + nice + system + sum(interrupts)) / _TICKS_PER_S


def compile_ahead() -> None:
    """Compile pydrm, as an installation does. In a checkout each node might have to, and that takes long."""
    compileall.compile_dir(Path(pydrm.__file__).parent, quiet=2)
