"""The command lines of the servers that the peers need."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from pydrm.testing.ports import Ports

__all__ = ["ETCD_CLUSTER", "POSTGRES", "commands", "find_postgres", "user"]

# Three members tolerate the failure of a machine, as three pydrm nodes do.
ETCD_CLUSTER = "etcd-cluster"
POSTGRES = "PostgreSQL"


def find_postgres() -> str:
    """Debian keeps the server outside the PATH."""
    return shutil.which("postgres") or str(max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default="postgres"))


def user(kind: str) -> str | None:
    """Return the user for the servers of *kind*, if it is not the current one. PostgreSQL does not run as root."""
    return "nobody" if kind == POSTGRES and os.geteuid() == 0 else None


def commands(kind: str, program: str, directory: Path, ports: Ports) -> dict[int, Sequence[str]]:
    """Return the command of each server of *kind*, by the port for its clients."""
    if kind == "Redis":
        port = ports.reserve()
        options = ("--dir", str(directory), "--appendonly", "yes", "--save", "")
        return {port: (program, "--bind", "127.0.0.1", "--port", str(port), *options)}
    if kind == POSTGRES:
        port, data = ports.reserve(), _create_database(program, directory)
        return {
            port: (
                program,
                "-D",
                data,
                "-h",
                "127.0.0.1",
                "-p",
                str(port),
                "-k",
                "",
                "--max_locks_per_transaction=1024",
            )
        }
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


def _create_database(program: str, directory: Path) -> str:
    data = directory / "postgres"
    data.mkdir()
    if owner := user(POSTGRES):
        directory.chmod(0o711)
        shutil.chown(data, owner)
    initdb = Path(shutil.which(program) or program).resolve().with_name("initdb")
    command = [str(initdb), "-D", str(data), "-U", "postgres", "-A", "trust", "--no-sync"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, user=owner, cwd=directory)
    return str(data)


def _url(port: int) -> str:
    return f"http://127.0.0.1:{port}"
