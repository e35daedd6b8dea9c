"""
Three processes on loopback, which exchange commands and replies with this one as JSON lines.

The children exit with this process: in `close`, or when their standard input closes.
"""

import json
import os
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Self

from pydrm.testing.ports import Ports

__all__ = ["CHILD", "NAMES", "Cluster", "Node"]

CHILD = "child"  # an internal sub-command
NAMES = ("a", "b", "c")
TIMEOUT_S = 60.0


class Node:
    """The process of one node; it can be killed and started again."""

    def __init__(self, settings: Mapping[str, Any], log: Path) -> None:
        self.name: str = settings["node"]
        self._settings = settings
        self._log = log
        self._process: subprocess.Popen[str] | None = None
        self._replies: queue.Queue[str] = queue.Queue()

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> float:
        """
        Start the process and return the time.monotonic() of the start. It first replies once the node has joined.
        """
        started_s = time.monotonic()
        self._replies = queue.Queue()
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "benchmarks.engine", CHILD, self._settings["role"]],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,  # Ctrl-C reaches only this process, which then stops the children
            )
        threading.Thread(target=_read, args=(self._process, self._replies), daemon=True).start()
        self._write(self._settings)
        return started_s

    def call(self, verb: str, *, timeout_s: float = TIMEOUT_S, **arguments: Any) -> Any:
        self.send(verb, **arguments)
        return self.receive(timeout_s=timeout_s)

    def send(self, verb: str, **arguments: Any) -> None:
        """Send a command. Call `receive` before the next one."""
        self._write({"verb": verb, **arguments})

    def receive(self, *, timeout_s: float = TIMEOUT_S) -> Any:
        try:
            line = self._replies.get(timeout=timeout_s)
        except queue.Empty:
            line = ""
        if not line:
            raise SystemExit(f"node {self.name} does not respond:\n{self._log.read_text()[-4000:]}")
        return json.loads(line)

    def kill(self) -> float:
        """Send SIGKILL; return the time just before."""
        assert self._process is not None
        killed_s = time.monotonic()
        self._process.kill()
        self._process.wait()
        return killed_s

    def close(self) -> None:
        """Stop the process. Idempotent."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            for stream in (self._process.stdin, self._process.stdout):
                if stream is not None:
                    stream.close()

    def cpu_s(self) -> float:
        """Return the CPU time of all threads so far (proc_pid_stat(5): utime and stime)."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        pages = int(Path(f"/proc/{self.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def _write(self, message: Mapping[str, Any]) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(message) + "\n")
        self._process.stdin.flush()


class Cluster:
    """A context manager that starts the processes and waits until they are connected."""

    def __init__(self, directory: Path, role: str, **settings: Any) -> None:
        """*settings* go to the children with that *role*; each also gets its name, its directory and all addresses."""
        directory.mkdir()
        self._ports = Ports()
        self._directory = directory
        self._addresses = {name: f"127.0.0.1:{self._ports.reserve()}" for name in NAMES}
        self._extra_nodes: list[Node] = []
        self.nodes = {name: self._node(name, role, settings) for name in NAMES}

    def add_process(self, name: str, role: str, **settings: Any) -> None:
        """Start one more process, which is not in `nodes`; return when it has joined."""
        extra = self._node(name, role, settings)
        self._extra_nodes.append(extra)
        extra.start()
        extra.receive()

    def leader(self) -> Node:
        deadline_s = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline_s:
            leading = [node for node in self.nodes.values() if node.call("leads")]
            if len(leading) == 1:
                return leading[0]
            time.sleep(0.05)
        raise SystemExit("the nodes do not agree on a leader")

    def followers(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.nodes.values() if node is not leader]

    def call_all(self, verb: str, **arguments: Any) -> list[Any]:
        for node in self.nodes.values():
            node.send(verb, **arguments)
        return [node.receive() for node in self.nodes.values()]

    def __enter__(self) -> Self:
        try:
            for node in self.nodes.values():
                node.start()
            for node in self.nodes.values():
                node.receive()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        for node in [*self._extra_nodes, *self.nodes.values()]:
            node.close()
        self._ports.close()

    def _node(self, name: str, role: str, settings: Mapping[str, Any]) -> Node:
        own = {"role": role, "node": name, "addresses": self._addresses, "directory": str(self._directory / name)}
        return Node({**settings, **own}, self._directory / f"{name}.log")


def _read(process: subprocess.Popen[str], replies: queue.Queue[str]) -> None:
    assert process.stdout is not None
    for line in process.stdout:
        replies.put(line)
    replies.put("")
