"""The command lines of the servers that the peers need."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from pydrm.testing.ports import Ports

__all__ = ["ETCD_CLUSTER", "commands"]

# Three members, which go on when a machine fails, as three nodes of pydrm do. A single one does not.
ETCD_CLUSTER = "etcd-cluster"


def commands(kind: str, program: str, directory: Path, ports: Ports) -> dict[int, Sequence[str]]:
    """Return the command of each server of *kind*, by the port for its clients."""
    if kind == "Redis":
        port = ports.reserve()
        options = ("--dir", str(directory), "--appendonly", "yes", "--save", "")
        return {port: (program, "--bind", "127.0.0.1", "--port", str(port), *options)}
    members = {ports.reserve(): _url(ports.reserve()) for _ in range(3 if kind == ETCD_CLUSTER else 1)}
    cluster = ",".join(f"etcd-{port}={peer}" for port, peer in members.items())
    return {
        port: (
            *(program, "--name", f"etcd-{port}", "--data-dir", str(directory / f"etcd-{port}")),
            *("--listen-client-urls", _url(port), "--advertise-client-urls", _url(port)),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", cluster),
        )
        for port, peer in members.items()
    }


def _url(port: int) -> str:
    return f"http://127.0.0.1:{port}"
