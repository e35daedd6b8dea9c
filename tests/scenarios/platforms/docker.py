"""
A Docker engine for tests: a private one if PYDRM_PLATFORMS_DIR is set, and otherwise the one that `docker` reaches.

The private engine has its own network, mounts and process ids, so its firewall rules and forwarding don't affect the
machine. Its network has no route out, and its name server knows no names. Its processes end with the test process,
and so do its images and volumes, which are in memory.
"""

import contextlib
import json
import os
import secrets
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.scenarios.platforms.feeds import eventually
from tests.scenarios.platforms.prepared import missing, prepared

__all__ = ["Engine", "started_engine"]

_BASE_IMAGE = "python:3.15-slim"
_BASE_PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
_NAME_SERVER = "10.213.0.53"

# Process 1 of the private engine. Its argument is a Python interpreter. dockerd raises limits in /proc/sys/kernel,
# containerd creates /opt/containerd, and both would load kernel modules if they found them.
_INIT = f"""
mount -t tmpfs tmpfs /run
mkdir data && mount -t tmpfs tmpfs data
mount --bind resolv.conf /etc/resolv.conf
for global in /proc/sys/fs /proc/sys/kernel /proc/sys/vm; do mount --bind -o ro $global $global; done
[ ! -d /lib/modules ] || mount -t tmpfs tmpfs /lib/modules
ip link set lo up
ip address add {_NAME_SERVER}/32 dev lo
"$1" -c '
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("{_NAME_SERVER}", 53))
while True:
    query, client = server.recvfrom(4096)
    server.sendto(query[:2] + bytes([0x81, 0x83]) + query[4:], client)  # NXDOMAIN
' &
containerd --config containerd.toml &
until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done
dockerd --config-file daemon.json
"""


@contextlib.contextmanager
def started_engine(directory: Path) -> Iterator[Engine]:
    """Yield an engine that has the base image, or can pull it. *directory* needs a short path, for the sockets."""
    if not os.environ.get("PYDRM_PLATFORMS_DIR"):
        engine = Engine()
        if engine.run("docker info && docker compose version", check=False).returncode:
            missing("needs Docker with Compose, or PYDRM_PLATFORMS_DIR; see docs/development/tests.md")
        yield engine
        return
    platforms = prepared()
    with contextlib.closing(_PrivateEngine(directory, platforms / "bin")) as private:
        private.start()
        base = shlex.quote(str(platforms / "base.tar"))
        private.run(f"docker import --change 'ENV PATH={_BASE_PATH}' {base} {_BASE_IMAGE}")
        yield private


class Engine:
    """The engine that `docker` reaches."""

    def __init__(self) -> None:
        self._prefix: list[str] = []
        self._variables = {
            name: value for name, value in os.environ.items() if not name.startswith(("COMPOSE_", "ORDERS_"))
        }
        self._variables.pop("SSL_CERT_FILE", None)  # tests/conftest.py empties it, and a pull needs it

    def run(
        self, script: str, *, cwd: Path | None = None, check: bool = True, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Run a script in a new shell on the engine's machine. Its `stdout` includes its errors."""
        done = subprocess.run(
            [*self._prefix, "sh", "-c", script],
            cwd=cwd,
            env=self._variables | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=900,
            check=False,
        )
        assert not (check and done.returncode), f"{script}\n{done.stdout[-3000:]}"
        return done


class _PrivateEngine(Engine):
    """An engine in namespaces of its own. Its log is `engine.log` in *directory*."""

    def __init__(self, directory: Path, programs: Path) -> None:
        super().__init__()
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None
        # A relative parent keeps the containers within the limits of this process.
        self._cgroup = f"pydrm-docker-{secrets.token_hex(4)}"
        (directory / "client/cli-plugins").mkdir(parents=True)
        (directory / "client/cli-plugins/docker-compose").symlink_to(programs / "docker-compose")
        (directory / "resolv.conf").write_text(f"nameserver {_NAME_SERVER}\n")
        (directory / "containerd.toml").write_text(
            f'version = 2\nroot = "{directory}/data/containerd"\n'
            'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n'
        )
        settings = {
            "data-root": f"{directory}/data/docker",
            "containerd": "/run/containerd/containerd.sock",
            "exec-root": "/run/docker",
            "pidfile": "/run/docker.pid",
            "hosts": [f"unix://{directory}/docker.sock"],
            "group": "root",
            "cgroup-parent": self._cgroup,
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
            "dns": [_NAME_SERVER],
        }
        (directory / "daemon.json").write_text(json.dumps(settings))
        self._variables = {
            "DOCKER_HOST": f"unix://{directory}/docker.sock",
            "DOCKER_CONFIG": f"{directory}/client",
            "HOME": str(directory),
            "PATH": f"{programs}:{os.environ['PATH']}",
        }

    def start(self) -> None:
        namespaces = "unshare --net --mount --pid --fork --kill-child --mount-proc"
        log = self._directory / "engine.log"
        with log.open("wb") as output:
            self._process = process = subprocess.Popen(
                ["setpriv", "--pdeathsig=KILL", *namespaces.split(), "sh", "-ec", _INIT, "sh", sys.executable],
                cwd=self._directory,
                env={"PATH": self._variables["PATH"]},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self._prefix = ["nsenter", f"--net=/proc/{process.pid}/ns/net"]
        eventually(lambda: process.poll() is not None or not self.run("docker info", check=False).returncode)
        assert process.poll() is None, log.read_text()[-3000:]

    def close(self) -> None:
        if self._process is not None and self._process.poll() is None:
            # When process 1 is killed, so are the others. Only then does `unshare` exit.
            for child in Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split():
                os.kill(int(child), signal.SIGKILL)
            self._process.wait()
        for top, directories, _ in os.walk("/sys/fs/cgroup"):
            if self._cgroup in directories:
                directories.remove(self._cgroup)
                for path, _, _ in os.walk(Path(top, self._cgroup), topdown=False):
                    os.rmdir(path)
