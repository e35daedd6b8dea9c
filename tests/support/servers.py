"""
Real servers of Debian's packages, as subprocesses on free ports of loopback with all their files in a directory given.

A test that needs one is skipped where it is not installed, unless PYDRM_SERVERS is "required", as CI sets it.
"""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NoReturn

import pytest

from pydrm.testing.ports import Ports
from tests.support.waiting import PATIENCE_S

__all__ = [
    "Server",
    "haproxy",
    "mosquitto",
    "needed",
    "nginx",
    "pgbouncer",
    "postgres",
    "program",
    "redis_cluster_node",
    "redis_server",
]

# Debian keeps servers where an ordinary user's PATH does not look.
PLACES = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/usr/local/sbin"])


def program(name: str, package: str, *places: str) -> str:
    """The path of *name*; skips the test if there is none."""
    found = shutil.which(name, path=os.pathsep.join([*places, PLACES]))
    if found is None:
        needed(f"{name} is not installed (apt-get install {package})")
    return found


def needed(why: str) -> NoReturn:
    """Skip the test for a missing dependency, or fail it if PYDRM_SERVERS is "required"."""
    if os.environ.get("PYDRM_SERVERS") == "required":
        pytest.fail(why)
    pytest.skip(why)


class Server:
    """A server on a port. It can be killed and restarted on the same port."""

    def __init__(
        self, command: Sequence[str], port: int, directory: Path, *, user: str, stop_signal: signal.Signals
    ) -> None:
        self.port = port
        self._stop_signal = stop_signal
        self._command = command
        self._user = user
        self._log_path = directory / "server.log"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server and wait until it accepts connections."""
        with self._log_path.open("ab") as log:
            # As root, some refuse to run; elsewhere there is nobody else to be.
            user = self._user if self._user and os.getuid() == 0 else None
            self._process = subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, user=user, start_new_session=True
            )
        deadline_s = time.monotonic() + PATIENCE_S
        while True:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), timeout=1):
                return
            log_text = self._log_path.read_text(errors="replace")
            assert self._process.poll() is None, f"it ended by itself:\n{log_text}"
            assert time.monotonic() < deadline_s, f"it does not listen:\n{log_text}"
            time.sleep(0.02)

    def kill(self) -> None:
        """Send SIGKILL, and wait until the server and its children are gone."""
        if self._process is not None and self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def stop(self) -> None:
        """Stop the server gracefully, so that it cleans up."""
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(self._stop_signal)
            try:
                self._process.wait(PATIENCE_S)
            except subprocess.TimeoutExpired:
                self.kill()


@contextlib.contextmanager
def running(
    command: Sequence[str], port: int, directory: Path, *, user: str = "", stop_signal: signal.Signals = signal.SIGTERM
) -> Iterator[Server]:
    server = Server(command, port, directory, user=user, stop_signal=stop_signal)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@contextlib.contextmanager
def nginx(directory: Path, locations: str = "", *, http: str = "") -> Iterator[Server]:
    """Serves *locations* and the files in *directory* / "www". It logs each request to *directory* / "access.log"."""
    binary = program("nginx", "nginx-light")
    (directory / "www").mkdir(exist_ok=True)
    with Ports() as ports:
        port = ports.reserve()
        temporary = "\n".join(
            f"    {name}_temp_path {directory}/{name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        )
        (directory / "nginx.conf").write_text(
            f"""
daemon off;
master_process off;
pid {directory}/nginx.pid;
error_log {directory}/error.log;
events {{ worker_connections 1000; }}
http {{
{temporary}
    {http}
    log_format diary '$msec $status $request_uri "$http_if_none_match" "$http_if_modified_since"';
    access_log {directory}/access.log diary;
    server {{
        listen 127.0.0.1:{port};
        root {directory}/www;
        {locations}
    }}
}}
"""
        )
        with running([binary, "-c", str(directory / "nginx.conf"), "-p", str(directory)], port, directory) as server:
            yield server


@contextlib.contextmanager
def haproxy(directory: Path, *rules: str) -> Iterator[Server]:
    """A proxy with *rules* for its port and no working backend."""
    binary = program("haproxy", "haproxy")
    with Ports() as ports:
        port, nobody = ports.reserve(), ports.reserve()
        lines = [
            "defaults",
            "  mode http",
            "  retries 0",
            "  timeout connect 1s",
            "  timeout client 60s",
            "  timeout server 60s",
            "listen all",
            f"  bind 127.0.0.1:{port}",
            *(f"  {rule}" for rule in rules),
            f"  server nobody 127.0.0.1:{nobody}",
        ]
        configuration = directory / "haproxy.cfg"
        configuration.write_text("\n".join(lines) + "\n")
        with running([binary, "-db", "-f", str(configuration)], port, directory) as server:
            yield server


@contextlib.contextmanager
def redis_server(directory: Path, *more: str) -> Iterator[Server]:
    """With an append-only file in *directory*, so that its streams survive a kill. *more* may use "{port}"."""
    binary = program("redis-server", "redis-server")
    directory.mkdir(exist_ok=True)
    with Ports() as ports:
        port = ports.reserve()
        options = f"--port {port} --bind 127.0.0.1 --dir {directory} --save '' --appendonly yes --appendfsync always"
        command = [binary, *options.replace("''", "").split(), *(word.format(port=port) for word in more)]
        with running(command, port, directory) as server:
            yield server


@contextlib.contextmanager
def redis_sentinel(directory: Path, primary: Server, *lines: str) -> Iterator[Server]:
    """Monitors *primary* as "Main", with a quorum of one. *lines* are added to its configuration."""
    binary = program("redis-server", "redis-server")
    directory.mkdir()
    with Ports() as ports:
        port, file = ports.reserve(), directory / "sentinel.conf"
        own = [
            f"port {port}",
            "bind 127.0.0.1",
            f"dir {directory}",
            f"sentinel monitor Main 127.0.0.1 {primary.port} 1",
        ]
        file.write_text("\n".join([*own, *lines, ""]))
        with running([binary, str(file), "--sentinel"], port, directory) as server:
            yield server


@contextlib.contextmanager
def redis_cluster_node(directory: Path) -> Iterator[Server]:
    """A node of a Redis cluster that knows no other and has no slots."""
    binary = program("redis-server", "redis-server")
    directory.mkdir(exist_ok=True)
    with Ports() as ports:
        port = ports.reserve()
        options = f"--port {port} --cluster-port {ports.reserve()} --cluster-enabled yes --bind 127.0.0.1"
        with running([binary, *options.split(), "--dir", str(directory), "--save", ""], port, directory) as server:
            yield server


@contextlib.contextmanager
def mosquitto(directory: Path) -> Iterator[Server]:
    """A broker without authentication."""
    binary = program("mosquitto", "mosquitto")
    with Ports() as ports:
        port = ports.reserve()
        (directory / "mosquitto.conf").write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\nuser root\n")
        with running([binary, "-c", str(directory / "mosquitto.conf")], port, directory) as server:
            yield server


@contextlib.contextmanager
def postgres(directory: Path, *, standby_of: Server | None = None) -> Iterator[Server]:
    """With a superuser `postgres`, who needs no password from this machine. A standby is read-only."""
    places = [str(path) for path in sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)]
    binary = program("postgres", "postgresql", *places)
    if standby_of is None:
        create = [program("initdb", "postgresql", *places), "-A", "trust"]
    else:
        source = ["-h", "127.0.0.1", "-p", str(standby_of.port)]
        create = [program("pg_basebackup", "postgresql", *places), *source, "--write-recovery-conf", "-c", "fast"]
    # It refuses to run as root, and a pytest directory is nobody's but root's.
    user = "postgres" if os.getuid() == 0 else ""
    with Ports() as ports, tempfile.TemporaryDirectory(prefix="pydrm-postgres-") as name:
        data = Path(name) / "data"
        if user:
            shutil.chown(name, user)
        made = subprocess.run(
            [*create, "-D", str(data), "-U", "postgres", "--no-sync"],
            check=False,
            capture_output=True,
            text=True,
            user=user or None,
            cwd=name,
        )
        assert made.returncode == 0, made.stdout + made.stderr
        port = ports.reserve()
        command = [binary, "-D", str(data), "-p", str(port), "-h", "127.0.0.1", "-k", name, "-F"]
        with running(command, port, directory, user=user, stop_signal=signal.SIGINT) as server:
            run_until_it_succeeds(
                [program("pg_isready", "postgresql", *places), "-q", "-h", "127.0.0.1", "-p", str(port)]
            )
            yield server


@contextlib.contextmanager
def pgbouncer(directory: Path, database: Server) -> Iterator[Server]:
    """In transaction mode, in front of *database*. The users `postgres` and `app` need no password."""
    binary = program("pgbouncer", "pgbouncer")
    # As PostgreSQL, it refuses to run as root.
    with Ports() as ports, tempfile.TemporaryDirectory(prefix="pydrm-pgbouncer-") as name:
        port, files = ports.reserve(), Path(name)
        files.chmod(0o755)
        (files / "users.txt").write_text('"postgres" ""\n"app" ""\n')
        (files / "pgbouncer.ini").write_text(
            f"""
[databases]
* = host=127.0.0.1 port={database.port}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = trust
auth_file = {files}/users.txt
pool_mode = transaction
"""
        )
        with running([binary, str(files / "pgbouncer.ini")], port, directory, user="postgres") as server:
            yield server


def run_until_it_succeeds(command: Sequence[str]) -> None:
    """Return when *command* succeeds."""
    deadline_s = time.monotonic() + PATIENCE_S
    while subprocess.run(command, check=False, capture_output=True).returncode != 0:
        assert time.monotonic() < deadline_s, f"{command} does not succeed"
        time.sleep(0.05)
