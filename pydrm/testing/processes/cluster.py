"""A cluster of `pydrm run` processes on the loopback interface."""

import contextlib
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from pydrm.testing.ports import Ports
from pydrm.testing.processes.links import Links, _NodeLinks
from pydrm.testing.processes.node import PROGRAM, NodeProcess

__all__ = ["ProcessCluster"]

POLL_INTERVAL_S = 0.05


class ProcessCluster:
    """
    A cluster of node processes, indexed by name: `cluster["a"].kill()`.

    Use as a context manager, which kills the processes, frees the ports and deletes the files on exit. Methods block,
    so do not call them from an event loop.
    """

    def __init__(
        self,
        names: Sequence[str],
        *,
        resources: Iterable[Mapping[str, Any]] = (),
        lease_ttl_s: float = 2.0,
        directory: Path | None = None,
        data_dirs: Mapping[str, Path] | None = None,
        program: Sequence[str] = PROGRAM,
        with_links: bool = False,
        even_after_s: float | None = 0.0,
        settings: Mapping[str, Any] | None = None,
    ) -> None:
        """
        Reserve ports and write the configuration files. Nothing is started.

        Args:
            resources: The resources in each node's configuration file. More can be added later.
            directory: Where to put the files, which are then kept. Defaults to a temporary directory.
            data_dirs: The data directories by node, if they are not in *directory*.
            program: The command to run in place of `pydrm`, for example one that patches system calls.
            even_after_s: The delay before rebalancing after a node joins; None omits the setting.
            with_links: Whether the nodes connect through `Links`, so that they can be partitioned. Nodes that are
                added later can bypass them, and with TLS only the first leader can be cut off. A cut then issues a
                `RuntimeWarning`.
            settings: Additional settings for every node.
        """
        self.names = tuple(names)
        self.lease_ttl_s = lease_ttl_s
        self._even_after = {} if even_after_s is None else {"even_after": even_after_s}
        self._settings = dict(settings or {})
        self._resources = [dict(resource) for resource in resources]
        self._closing = contextlib.ExitStack()
        self._ports = self._closing.enter_context(Ports())
        self._directory = directory or self._temporary_directory()
        self._binds = {name: f"127.0.0.1:{self._ports.reserve()}" for name in names}
        self._links = self._closing.enter_context(_NodeLinks(self._binds)) if with_links else None
        if self._links is not None and "tls_cert" in self._settings:
            self._links.gaps.append("with TLS, only the first leader can be cut off; test partitions without TLS")
        self._nodes: dict[str, NodeProcess] = {}
        for name in names:
            data_dir = (data_dirs or {}).get(name)
            self._nodes[name] = NodeProcess(self.settings(name), self._directory, data_dir=data_dir, program=program)

    @property
    def links(self) -> Links:
        if self._links is None:
            raise RuntimeError("this cluster has no links; create it with with_links=True")
        return self._links

    @property
    def admins(self) -> dict[str, str]:
        """The URL of each node's admin API, by name."""
        return {name: node.admin for name, node in self._nodes.items()}

    def __getitem__(self, name: str) -> NodeProcess:
        return self._nodes[name]

    def settings(self, name: str) -> dict[str, Any]:
        """Return the content of *name*'s configuration file, without the data directory."""
        bind = advertise = self._binds[name]
        peers = dict(self._binds)
        if self._links is not None:
            # Nothing listens on this address. Peers try it first, then fall back to their own links.
            advertise = f"127.0.0.1:{self._ports.reserve()}"
            peers = {other: self._links.address(name, other) for other in self.names if other != name}
            peers[name] = advertise
        return {
            "cluster": "orders",
            "node": name,
            "bind": bind,
            "advertise": advertise,
            "admin": f"127.0.0.1:{self._ports.reserve()}",
            "lease_ttl": self.lease_ttl_s,
            **self._even_after,
            **self._settings,
            "peers": peers,
            "resources": self._resources,
        }

    def add_stranger(self, name: str, **changes: Any) -> NodeProcess:
        """
        Add a node that the other nodes' configuration does not list. Its own configuration lists all nodes.

        Args:
            changes: Overrides for its settings, such as cluster="other".

        The node is not included in `names`, but is closed with the cluster.
        """
        bind = f"127.0.0.1:{self._ports.reserve()}"
        settings = self.settings(self.names[0]) | {"node": name, "bind": bind, "advertise": bind}
        settings["peers"] = {**self._binds, name: bind}
        stranger = NodeProcess(settings | changes, self._directory)
        self._nodes[name] = stranger
        if self._links is not None:
            self._links.gaps.append(f"{name} was added later, so it can bypass the links and reach every node")
        return stranger

    def add_worker(self, name: str) -> NodeProcess:
        """Add a non-voting node that uses the other nodes as voters. It is closed with the cluster."""
        return self.add_stranger(name, role="worker", peers=dict(self._binds))

    def start(self, *names: str) -> float:
        """Start *names*, or all nodes, together. Return the time at which the last one was started."""
        return max([self._nodes[name].start() for name in names or self.names])

    def wait_ready(self, *names: str, timeout_s: float = 30.0) -> None:
        """
        Wait until *names*, or all nodes, have joined, which implies that they have applied all earlier log entries.

        Raises:
            RuntimeError: A node exited.
            TimeoutError: A node did not join in time.
        """
        deadline_s = time.monotonic() + timeout_s
        for name in names or self.names:
            node = self._nodes[name]
            while not self._ready(node):
                if not node.running:
                    raise RuntimeError(f"node {name} exited:\n{node.log_tail()}")
                if time.monotonic() > deadline_s:
                    raise TimeoutError(f"node {name} is not ready after {timeout_s} s:\n{node.log_tail()}")
                time.sleep(POLL_INTERVAL_S)

    def leader(self) -> str:
        """Return the leader according to the first running node that knows one."""
        for name in self.running():
            status = self._nodes[name].status()
            if status is not None and status["leader"]:
                return str(status["leader"])
        raise RuntimeError(f"no running node knows a leader:\n{self.log_tails()}")

    def running(self) -> list[str]:
        return [name for name, node in self._nodes.items() if node.running]

    def log_tails(self, lines: int = 30) -> str:
        return "\n".join(node.log_tail(lines) for node in self._nodes.values())

    def close(self) -> None:
        """Kill all running nodes with their child processes, and clean up. Idempotent."""
        for name in self.running():
            self._nodes[name].kill()
            # A web server's workers would outlive it, and connect to the next cluster that reserves these ports.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._nodes[name].pid, signal.SIGKILL)
        self._closing.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def _temporary_directory(self) -> Path:
        directory = Path(tempfile.mkdtemp(prefix="pydrm-"))
        self._closing.callback(shutil.rmtree, directory, ignore_errors=True)
        return directory

    def _ready(self, node: NodeProcess) -> bool:
        status = node.status()
        return status is not None and bool(status["lease"]["valid"])
