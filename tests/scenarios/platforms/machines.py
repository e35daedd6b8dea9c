"""
Machines with a real systemd as PID 1. The host needs no systemd.

Each machine is a systemd-nspawn container on an overlay of three layers: the prepared root file system, the app in
/opt/orders, and its own files, which survive a reboot. The machines and the third party share a bridge in a network
namespace without a route out. Mounts exist only in a machine's own namespace, where /proc/sys and /sys are read-only.
"""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.scenarios.deploy_files.printed import DEPLOY
from tests.scenarios.platforms.feeds import eventually
from tests.scenarios.platforms.prepared import missing, prepared

__all__ = ["NEXT_RELEASE", "THIRD_PARTY", "Host", "Machine", "Network", "prepared_host"]

THIRD_PARTY = "10.77.0.1:26500"
# On each machine, this directory has a wheel of the same pydrm, with "+next" in its version.
NEXT_RELEASE = "/opt/next"
COMMAND_TIMEOUT_S = 240

_PROJECT = Path(__file__).parents[3]
_ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "LANG": "C.UTF-8"}

_INSTALL_APP = f"""
python -m venv /opt/orders/.venv
/opt/orders/.venv/bin/pip install --quiet '/src[cli]' -r /src/requirements.txt
sed -i '/^__version__ = /s/"$/+next"/' /src/pydrm/__init__.py
rm -r /src/build
pip wheel --quiet --no-deps --wheel-dir {NEXT_RELEASE} /src
systemctl --quiet enable systemd-networkd systemd-networkd-wait-online
systemctl --quiet mask systemd-sysctl systemd-binfmt systemd-modules-load systemd-random-seed systemd-pstore \
    console-getty e2scrub_reap timers.target
"""

# Its input ends when pytest closes it or is killed. A cgroup can only be removed once its processes are gone.
_CLEAN_UP = """
read -r _
while [ -d "$1" ]; do echo 1 > "$1/cgroup.kill"; find "$1" -depth -type d -delete 2> /dev/null || sleep 0.1; done
rm -rf "$2"
"""


@contextlib.contextmanager
def prepared_host() -> Iterator[Host]:
    """Install the app into its layer. In the end, kill all processes and remove all files."""
    root = prepared() / "root"
    own_cgroup = _own_cgroup()
    if "overlay" not in Path("/proc/filesystems").read_text():
        missing("the kernel has no overlayfs")
    directory = Path(tempfile.mkdtemp(prefix="pydrm-machines-"))
    host = Host(root, directory, own_cgroup / directory.name)
    clean_up = ["sh", "-c", _CLEAN_UP, "sh", host.cgroup, directory]
    with subprocess.Popen(clean_up, stdin=subprocess.PIPE, start_new_session=True):
        try:
            host.cgroup.mkdir()
        except OSError as error:
            missing(f"a machine needs a cgroup of its own: {error}")
        if not (host.cgroup / "cgroup.kill").exists():
            host.cgroup.rmdir()
            missing("cgroup.kill needs Linux 5.14")
        host.install_app()
        yield host


def _own_cgroup() -> Path:
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    mounted = [path for _, path, kind, *_ in mounts if kind == "cgroup2"]
    if not mounted:
        missing("no cgroup2 hierarchy is mounted")
    [own] = [line for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::")]
    return Path(mounted[0], own.removeprefix("0::/"))


class Host:
    """Starts processes and containers. All processes stay below *cgroup*, and all files below *directory*."""

    def __init__(self, root: Path, directory: Path, cgroup: Path) -> None:
        self.root = root
        self.directory = directory
        self.cgroup = cgroup
        self.app = directory / "app/files"

    def install_app(self) -> None:
        source = self.app / "src"
        for name in ("pydrm", "docs"):
            shutil.copytree(_PROJECT / name, source / name, ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("setup.py", "setup.cfg", "pyproject.toml", "README.md", "CHANGELOG.md", "LICENSE"):
            shutil.copy(_PROJECT / name, source)
        shutil.copy(DEPLOY / "requirements.txt", source)
        (self.app / "opt/orders").mkdir(parents=True)
        for name in ("callbacks.py", "web.py"):
            shutil.copy(DEPLOY / name, self.app / "opt/orders")
        container = self.container(self.app.parent, [self.root], "--console=pipe", "sh", "-ec", _INSTALL_APP)
        log = self.directory / "install.log"
        assert self.start(["unshare", "--net", *container], log).wait() == 0, log.read_text()

    @contextlib.contextmanager
    def network(self, *names: str) -> Iterator[Network]:
        """Boot new machines with these host names, and start a third party."""
        network = Network(self, names)
        try:
            network.start()
            yield network
        finally:
            network.stop()

    def start(self, command: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
        """Start *command* in a new cgroup."""
        cgroup = self.cgroup / uuid.uuid4().hex
        cgroup.mkdir()
        with log.open("ab") as output:
            return subprocess.Popen(
                ["sh", "-ec", 'echo $$ > "$0/cgroup.procs"; exec "$@"', cgroup, *command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=_PROJECT,
                env={"PATH": os.environ["PATH"]},
            )

    def container(self, directory: Path, layers: Sequence[Path], *arguments: str) -> list[str]:
        """Return the command for a container that is named like *directory*, and writes to its folder `files`."""
        for name in ("files", "work", "root"):
            (directory / name).mkdir(parents=True, exist_ok=True)
        overlay = f"lowerdir={':'.join(map(str, layers))},upperdir={directory}/files,workdir={directory}/work"
        mounts = f"""
            mount -t tmpfs tmpfs /run
            mount -t sysfs sysfs /sys
            mount -t cgroup2 cgroup2 /sys/fs/cgroup
            mount -t overlay overlay -o {shlex.quote(overlay)} {shlex.quote(str(directory / "root"))}
            exec "$@"
        """
        # systemd-nspawn comes from the root file system too, so it needs the libraries there.
        libraries = self.root / f"usr/lib/{os.uname().machine}-linux-gnu"
        loader = [str(next(libraries.glob("ld-linux*"))), "--library-path", f"{libraries}:{libraries}/systemd"]
        return [
            *("unshare", "--mount-proc", "--pid", "--kill-child", "--cgroup", "sh", "-ec", mounts, "sh"),
            *(*loader, str(self.root / "usr/bin/systemd-nspawn"), "--quiet", "--register=no", "--keep-unit"),
            *("--resolv-conf=off", "--timezone=off", "--link-journal=no", "--drop-capability=CAP_SYS_NICE"),
            *(f"--directory={directory}/root", f"--machine={directory.name}", *arguments),
        ]


class Network:
    """Machines that reach each other as NAME.internal, and the third party at `THIRD_PARTY`."""

    def __init__(self, host: Host, names: Sequence[str]) -> None:
        self.host = host
        self.directory = Path(tempfile.mkdtemp(dir=host.directory))
        self.addresses = {name: f"10.77.0.{number}" for number, name in enumerate(names, start=11)}
        self.machines = [Machine(self, name) for name in names]
        self._log = self.directory / "connections.jsonl"

        # The namespace lasts as long as the third party.
        address, port = THIRD_PARTY.split(":")
        bridge = f"""
            ip link add br0 address 02:00:00:00:00:01 type bridge
            ip address add {address}/24 dev br0
            ip link set br0 up
            exec "$@"
        """
        server = ["-m", "pydrm.testing.third_party", "--host", address, "--port", port, "--log", str(self._log)]
        self._output = self.directory / "third-party.log"
        self._third_party = host.start(
            ["unshare", "--net", "sh", "-ec", bridge, "sh", sys.executable, *server], self._output
        )
        self.enter = ["nsenter", f"--target={self._third_party.pid}", "--net"]

    def start(self) -> None:
        # Until the third party has printed its port, `enter` could still lead to the host's network.
        eventually(self._output.read_text)
        assert self._output.read_text().strip() == THIRD_PARTY.split(":")[1], self._output.read_text()
        self.boot()

    def boot(self) -> None:
        """Boot all machines at once, and wait until they accept commands."""
        for machine in self.machines:
            machine.power_on()
        for machine in self.machines:
            eventually(machine.is_online, machine.console.read_text)

    def stop(self) -> None:
        for machine in self.machines:
            machine.cut_power()
        self._third_party.kill()
        self._third_party.wait()

    def third_party_log(self) -> str:
        return self._log.read_text()


class Machine:
    def __init__(self, network: Network, name: str) -> None:
        self.name = name
        self.console = network.directory / f"{name}.log"
        self._network = network
        self._directory = network.directory / name
        self._process: subprocess.Popen[bytes] | None = None

        hosts = "".join(f"{address} {other}.internal\n" for other, address in network.addresses.items())
        link = f"[Match]\nName=host0\n[Network]\nAddress={network.addresses[name]}/24\nLinkLocalAddressing=no\n"
        etc = self._directory / "files/etc"
        (etc / "systemd/network").mkdir(parents=True)
        (etc / "systemd/network/80-container-host0.network").write_text(link)
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        (etc / "hostname").write_text(f"{name}\n")
        (etc / "machine-id").write_text(f"{uuid.uuid4().hex}\n")

    def run(self, script: str, *, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run *script* in root's home directory until a command fails. Raise `TimeoutExpired` if it never returns."""
        init = self._init()
        assert init, f"{self.name} is down"
        enter = ["nsenter", f"--target={init}", "--mount", "--uts", "--ipc", "--net", "--pid", "--root", "--wd"]
        return subprocess.run(
            [*enter, "sh", "-ec", f"cd\n{script}"],
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=_ENVIRONMENT,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )

    def check(self, script: str, *, stdin: str = "") -> str:
        """Run *script*, which must succeed, and return its output."""
        run = self.run(script, stdin=stdin)
        assert run.returncode == 0, f"{self.name}: {script}\n{run.stdout}\n{self.journal()}"
        return run.stdout

    def write(self, path: str, text: str, mode: str = "644") -> None:
        self.check(f"mkdir -p {Path(path).parent}; cat > {path}; chmod {mode} {path}", stdin=text)

    def journal(self) -> str:
        """Return the journal's last lines."""
        return self.run("journalctl --lines 30").stdout if self._init() else f"{self.name} is down\n"

    def is_online(self) -> bool:
        return bool(self._init()) and self.run("systemctl start network-online.target").returncode == 0

    def power_on(self) -> None:
        host = self._network.host
        options = ("--boot", "--console=read-only", "--network-bridge=br0")
        container = host.container(self._directory, [host.app, host.root], *options)
        self._process = host.start([*self._network.enter, *container], self.console)

    def shut_down(self) -> None:
        """Begin an orderly shutdown, as the power button does."""
        init = self._init()
        assert init, f"{self.name} is down"
        os.kill(init, signal.SIGRTMIN + 4)

    def wait_until_off(self) -> None:
        if self._process:
            self._process.wait(COMMAND_TIMEOUT_S)
            self._process = None

    def cut_power(self) -> None:
        """Kill all processes. Unlike in a real power cut, their sockets are closed and their writes reach the disk."""
        if init := self._init():
            os.kill(init, signal.SIGKILL)
        elif self._process:
            self._process.kill()
        self.wait_until_off()

    def _init(self) -> int | None:
        """Return the id of the machine's PID 1. It is a child of systemd-nspawn, which is a child of `unshare`."""
        with contextlib.suppress(OSError):
            for nspawn in _children(self._process.pid) if self._process else ():
                for pid in _children(nspawn):
                    if Path(f"/proc/{pid}/comm").read_text() == "systemd\n":
                        return pid
        return None


def _children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
