"""`Process`: a child whose CPU time is known, even after it has exited."""

import compileall
import os
import signal
import subprocess
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pydrm

__all__ = ["Process", "precompile", "system_cpu_s"]

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


class Process:
    def __init__(self, command: Sequence[str] | Callable[[], object], log: Path, **options: Any) -> None:
        """*command* is a command line, with the *options* of `subprocess.Popen`, or a function to call in a fork."""
        self._popen = None
        with log.open("ab") as file:
            if callable(command):
                self._pid = _fork(command, file.fileno())
            else:
                self._popen = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **options)
                self._pid = self._popen.pid
        self._final_cpu_s: float | None = None
        self.log = log

    @property
    def running(self) -> bool:
        self._reap(os.WNOHANG)
        return self._final_cpu_s is None

    @property
    def cpu_s(self) -> float:
        """Return the CPU time of all its threads and children so far."""
        self._reap(os.WNOHANG)
        if self._final_cpu_s is not None:
            return self._final_cpu_s
        pid = self._pid
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        used_s = _cpu_s(pid) + (int(fields[13]) + int(fields[14])) / _TICKS_PER_S
        with suppress(OSError):  # a child has just exited
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                used_s += _cpu_s(int(child))
        return used_s

    @property
    def resident_mb(self) -> float:
        pages = int(Path(f"/proc/{self._pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 1e6

    @property
    def written_mb(self) -> float:
        """Return how much it has written to disk, which the kernel counts in whole pages."""
        counts = dict(line.split(": ") for line in Path(f"/proc/{self._pid}/io").read_text().splitlines())
        return int(counts["write_bytes"]) / 1e6

    def send(self, number: signal.Signals) -> None:
        if self.running:
            os.kill(self._pid, number)

    def terminate(self, number: signal.Signals = signal.SIGKILL) -> None:
        """Send the signal *number* if the process is running, and wait for it to exit."""
        if self.running:
            self.send(number)
            self._reap(0)

    def _reap(self, options: int) -> None:
        if self._final_cpu_s is None:
            pid, status, usage = os.wait4(self._pid, options)
            if pid:
                self._final_cpu_s = usage.ru_utime + usage.ru_stime
                if self._popen is not None:
                    self._popen.returncode = os.waitstatus_to_exitcode(status)


def _fork(main: Callable[[], object], log: int) -> int:
    if pid := os.fork():
        return pid
    try:
        os.dup2(log, 2)
        main()
    except Exception:  # noqa: BLE001 (the child must not unwind the parent's stack)
        traceback.print_exc()
    finally:
        os._exit(1)


def _cpu_s(pid: int) -> float:
    """Read the clock of clock_getcpuclockid(3). The ticks in /proc are too coarse for an idle process."""
    return time.clock_gettime(~pid << 3 | 2)


def system_cpu_s() -> float:
    """Return the CPU time used by all processes on this machine."""
    user, nice, system, _, _, *interrupts = map(int, Path("/proc/stat").read_text().split("\n")[0].split()[1:9])
    return (user + nice + system + sum(interrupts)) / _TICKS_PER_S


def precompile() -> None:
    """Compile pydrm to bytecode, as pip does, so that startup times don't include compilation."""
    compileall.compile_dir(Path(pydrm.__file__).parent, quiet=2)
