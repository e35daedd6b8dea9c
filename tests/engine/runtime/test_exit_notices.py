"""Exit notices between real processes: they arrive when a process is gone, and never while it can still act."""

import asyncio
import contextlib
import errno
import os
import resource
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from pydrm.engine.runtime import exit_notices
from pydrm.engine.runtime.exit_notices import UNSIGNED, KernelNotices
from tests.support.namespaces import Namespace
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.skipif(bool(KernelNotices().unsupported), reason="this kernel does not sign TCP segments")

PROGRAM = Path(__file__).with_name("watched_process.py")
QUIET_S = 0.3  # how long a test looks for something that must not happen
SHORT_S = 0.7  # the timeout where no token is expected


class Watched:
    """A process, and a thread of this one that watches it."""

    def __init__(self, process: subprocess.Popen[str], server: socket.socket) -> None:
        self.process = process
        self.ready, self.exited = threading.Event(), threading.Event()
        self._connection = server.accept()[0]
        self._key = bytes.fromhex(self.said())
        self.watching = threading.Thread(target=self._watch, daemon=True)
        self.watching.start()
        self.outcome = self.said()

    def said(self) -> str:
        return self.process.stdout.readline().strip()

    def run(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def is_noticed(self) -> bool:
        return self.exited.wait(PATIENCE_S)

    def is_quiet(self) -> bool:
        return not self.exited.wait(QUIET_S)

    def _watch(self) -> None:
        with contextlib.suppress(OSError):
            asyncio.run(KernelNotices().watch(lambda: self._connection, self._key, self.ready.set, self.exited.set))

    def close(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RD)
        self.watching.join()


@pytest.fixture
def watch(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Watched]]:
    def start(
        setup: str = "",
        *,
        server: socket.socket | None = None,
        address: str = "",
        timeout_s: float = PATIENCE_S,
    ) -> Watched:
        monkeypatch.setattr(exit_notices, "TOKEN_TIMEOUT_S", timeout_s)
        server = closing.enter_context(server or socket.create_server(("127.0.0.1", 0)))
        server.settimeout(PATIENCE_S)
        address = address or f"127.0.0.1:{server.getsockname()[1]}"
        process = subprocess.Popen(
            [sys.executable, PROGRAM, address, str(timeout_s), setup],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=os.environ | {"PYTHONPATH": str(PROGRAM.parents[3])},
            start_new_session=True,
        )
        closing.enter_context(process)
        watched = Watched(process, server)
        closing.callback(watched.close)
        if timeout_s == PATIENCE_S:
            assert watched.outcome == "ready"
            assert watched.ready.wait(PATIENCE_S)
        return watched

    with contextlib.ExitStack() as closing:
        yield start


# --- how a process ends ----------------------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.parametrize(
    "line",
    [
        "os.kill(os.getpid(), 9)",
        "ctypes.string_at(0)",
        "os._exit(1)",
        "sys.exit()",
        "os.execvp('sleep', ['sleep', '1000'])",
        "subprocess.Popen(['sleep', '1000'], close_fds=False); os._exit(1)",
    ],
)
def test_every_way_to_end_the_process_sends_a_notice(watch, line: str):
    watched = watch()

    watched.run(line)

    assert watched.is_noticed()


@pytest.mark.costly
def test_a_core_dump_sends_a_notice(watch, tmp_path: Path):
    is_elsewhere = Path("/proc/sys/kernel/core_pattern").read_text().startswith(("|", "/", "@"))
    if is_elsewhere or resource.getrlimit(resource.RLIMIT_CORE)[1] == 0:
        pytest.skip("no core dump can be written to the test's directory")
    watched = watch(f"os.chdir({str(tmp_path)!r}); resource.setrlimit(resource.RLIMIT_CORE, (2**16, core_max))")

    watched.run("os.abort()")

    assert watched.is_noticed()


@pytest.mark.costly
@pytest.mark.skipif(os.geteuid() != 0, reason="the other tests already run without root")
def test_exit_notice_needs_no_privileges(watch):
    watched = watch("import encodings.idna, concurrent.futures.thread; os.setuid(65534)")

    watched.kill()

    assert watched.is_noticed()


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        pytest.param("os.closerange(3, 4096)", id="all descriptors are closed"),
        pytest.param("os.waitpid(os.fork() or os._exit(0), 0)", id="a child exits"),
        pytest.param("os.fork() and os._exit(0)", id="a fork survives"),
        pytest.param("say('done'); os.kill(os.getpid(), 19)", id="it is stopped"),
        pytest.param(
            "threading.Thread(target=time.sleep, args=[1000]).start(); say('done'); sys.exit()",
            id="a thread outlasts the program",
        ),
        pytest.param(
            "threading.Thread(target=time.sleep, args=[1000]).start(); say('done'); ctypes.CDLL(None).pthread_exit(0)",
            id="the main thread ends",
        ),
        pytest.param("os.closerange(3, 4096); notices.withdraw('why')", id="it withdraws without its descriptors"),
    ],
)
def test_no_notice_is_sent_while_the_process_or_a_fork_can_run(watch, line: str):
    watched = watch()

    watched.run(line)

    assert watched.said() == "done"
    assert watched.is_quiet()
    os.killpg(watched.process.pid, signal.SIGKILL)
    assert watched.is_noticed()


@pytest.mark.costly
@pytest.mark.parametrize("has_threads", [False, True])
@pytest.mark.many_files
def test_the_kernel_closes_all_other_connections_first(watch, has_threads: bool):
    """Half of them have lower descriptors and half have higher ones, since kernels differ in their direction."""
    count = 200
    with socket.create_server(("127.0.0.1", 0), backlog=2 * count) as server, contextlib.ExitStack() as closing:
        connect = f"kept += [socket.create_connection({server.getsockname()}) for _ in range({count})]"
        threads = f"[threading.Thread(target=s.recv, args=[1]).start() for s in kept[::50] if {has_threads}]"
        watched = watch(f"kept = []; {connect}")
        watched.run(f"{connect}; {threads}")
        assert watched.said() == "done"
        with select.epoll() as events:
            for _ in range(2 * count):
                events.register(closing.enter_context(server.accept()[0]), select.EPOLLIN | select.EPOLLONESHOT)
            # The kernel lists sockets in the order in which they became ready.
            notice = closing.enter_context(watched._connection.dup())
            events.register(notice, select.EPOLLIN | select.EPOLLONESHOT)
            # On one CPU, loopback delivers segments in the order in which they are sent.
            for thread in Path(f"/proc/{watched.process.pid}/task").iterdir():
                os.sched_setaffinity(int(thread.name), [min(os.sched_getaffinity(0))])

            watched.kill()

            assert watched.is_noticed()
            order = [descriptor for descriptor, _ in events.poll(0, 2 * count + 1)]
            assert order.index(notice.fileno()) == 2 * count


# --- giving up -------------------------------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.parametrize("before", ["pass", "os.fork() or time.sleep(1000)"])
def test_a_withdrawn_notice_is_never_sent(watch, before: str):
    watched = watch()

    watched.run(f"{before}; notices.withdraw('why')")
    assert watched.said() == "done"
    os.killpg(watched.process.pid, signal.SIGKILL)

    watched.watching.join(PATIENCE_S)
    assert not watched.watching.is_alive()
    assert not watched.exited.is_set()


@pytest.mark.costly
def test_no_token_is_sent_after_a_withdrawal(watch):
    watched = watch("notices.withdraw('why')", timeout_s=SHORT_S)

    watched.watching.join(PATIENCE_S)

    assert (watched.ready.is_set(), watched.exited.is_set()) == (False, False)


@pytest.mark.costly
def test_no_token_is_sent_while_an_earlier_fork_may_have_a_valid_lease(watch):
    """That fork has not inherited the mapping. Here it is made while the offer is in progress."""
    fork = "lambda *_: sign(*_) or os.fork() or time.sleep(1000)"
    setup = f"notices.lease_s = lambda: 1000; sign = exit_notices._sign; exit_notices._sign = {fork}"
    watched = watch(setup, timeout_s=PATIENCE_S - 1)

    watched.kill()

    watched.watching.join(PATIENCE_S)
    assert "forked" in watched.outcome
    assert (watched.ready.is_set(), watched.exited.is_set()) == (False, False)


@pytest.mark.costly
def test_an_offer_waits_until_the_lease_of_an_earlier_fork_has_expired(watch):
    watched = watch("notices.lease_s = lambda: 0.5; began = time.monotonic(); os.fork() or time.sleep(1000)")

    watched.run("say(str(time.monotonic() - began))")

    assert float(watched.said()) >= 0.5


def test_repeated_offers_to_one_watcher_keep_one_connection(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(exit_notices, "TOKEN_TIMEOUT_S", PATIENCE_S)
    notices, exits = KernelNotices(), []

    async def offer_and_watch(server: socket.socket) -> asyncio.Task[None]:
        keys: asyncio.Queue[bytes] = asyncio.Queue()
        ready, address = asyncio.Event(), f"127.0.0.1:{server.getsockname()[1]}"
        offer = asyncio.create_task(notices.offer(address, "b", lambda _, key: keys.put_nowait(key), lambda: None))
        key = await keys.get()
        watching = notices.watch(lambda: server.accept()[0], key, ready.set, lambda: exits.append(key))
        task = asyncio.create_task(watching)
        await ready.wait()
        offer.cancel()
        await asyncio.wait([offer])
        return task

    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            watches = [await offer_and_watch(server) for _ in range(8)]
            await asyncio.gather(*watches[:-1], return_exceptions=True)
            assert mapped_sockets() == before + 1
            notices.withdraw("why")
            await asyncio.gather(watches[-1], return_exceptions=True)

    def mapped_sockets() -> int:
        return Path("/proc/self/maps").read_text().count("socket:")

    before = mapped_sockets()
    asyncio.run(main())

    assert (exits, mapped_sockets()) == ([], before)


# --- kernels that do not sign ----------------------------------------------------------------------------------------


def test_a_kernel_that_ignores_signatures_is_detected(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(exit_notices, "_set_key", lambda sock, host, key: None)

    assert KernelNotices().unsupported == "the kernel ignores TCP signatures"


def test_a_kernel_without_signatures_is_detected(monkeypatch: pytest.MonkeyPatch):
    def reject(sock: socket.socket, host: str, key: bytes) -> None:
        raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    monkeypatch.setattr(exit_notices, "_set_key", reject)

    assert "cannot sign" in KernelNotices().unsupported


@pytest.mark.costly
def test_a_fin_does_not_count_if_the_kernels_ignore_signatures(watch, monkeypatch: pytest.MonkeyPatch):
    """Even if the other end has not noticed it. The FIN might come from a proxy."""
    monkeypatch.setattr(exit_notices, "_set_key", lambda sock, host, key: None)
    watched = watch("exit_notices._set_key = lambda *_: None")

    watched.kill()

    watched.watching.join(PATIENCE_S)
    assert not watched.exited.is_set()


# --- networks --------------------------------------------------------------------------------------------------------


@pytest.mark.costly
def test_a_proxy_passes_no_token_and_its_fin_is_no_notice(watch):
    server = socket.create_server(("127.0.0.1", 0))
    stop = threading.Event()

    def forward(proxy: socket.socket) -> None:
        with proxy.accept()[0] as one, socket.create_connection(server.getsockname()) as other:
            while not stop.is_set():
                for sock in select.select([one, other], [], [], 0.02)[0]:
                    with contextlib.suppress(OSError):
                        (other if sock is one else one).sendall(sock.recv(4096))

    with socket.create_server(("127.0.0.1", 0)) as proxy:
        forwarding = threading.Thread(target=forward, args=[proxy], daemon=True)
        forwarding.start()
        watched = watch(server=server, address=f"127.0.0.1:{proxy.getsockname()[1]}", timeout_s=SHORT_S)
        stop.set()
        forwarding.join()

    assert watched.outcome == f"failed: {UNSIGNED}"
    assert not watched.ready.is_set()
    assert watched.is_quiet()


class Network:
    """The hosts 10.0.1.2 (watched) and 10.0.2.2 (watcher), with a router between them. fd00:N::2 are the same."""

    def __init__(self, closing: contextlib.ExitStack, watch: Callable[..., Watched]) -> None:
        self.watched, self.router, self.watcher = (closing.enter_context(Namespace()) for _ in range(3))
        self._watch = watch
        for n, host in ((1, self.watched), (2, self.watcher)):
            self.router.run(f"""
                ip link add to{n} type veth peer name eth0 netns {host.path}
                ip addr add 10.0.{n}.1/24 dev to{n}; ip link set to{n} up
                echo 1 > /proc/sys/net/ipv4/ip_forward""")
            host.run(f"ip addr add 10.0.{n}.2/24 dev eth0; ip link set eth0 up; ip route add default via 10.0.{n}.1")

    def watch(self, host: str = "10.0.2.2", timeout_s: float = PATIENCE_S) -> Watched:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with self.watcher.entered():
            server = socket.create_server(("", 7000), family=family)
        with self.watched.entered():
            return self._watch(
                server=server, address=f"[{host}]:7000" if ":" in host else f"{host}:7000", timeout_s=timeout_s
            )


@pytest.fixture
def network(watch) -> Iterator[Network]:
    with contextlib.ExitStack() as closing:
        yield Network(closing, watch)


def routed(network: Network) -> str:
    return "10.0.2.2"


def bridged(network: Network) -> str:
    network.router.run("ip link add br0 up type bridge; ip link set to1 master br0; ip link set to2 master br0")
    network.watched.run("ip addr add 10.1.0.1/24 dev eth0")
    network.watcher.run("ip addr add 10.1.0.2/24 dev eth0")
    return "10.1.0.2"


def vxlan(network: Network) -> str:
    for n, host in ((1, network.watched), (2, network.watcher)):
        host.run(
            f"ip link add vx0 up type vxlan id 1 remote 10.0.{3 - n}.2 dstport 4789; ip addr add 10.1.0.{n}/24 dev vx0"
        )
    return "10.1.0.2"


def ipv6(network: Network) -> str:
    network.router.run("echo 1 > /proc/sys/net/ipv6/conf/all/forwarding")
    for n, host in ((1, network.watched), (2, network.watcher)):
        network.router.run(f"ip addr add fd00:{n}::1/64 dev to{n} nodad")
        host.run(f"ip addr add fd00:{n}::2/64 dev eth0 nodad; ip -6 route add default via fd00:{n}::1")
    return "fd00:2::2"


def stateful_firewall(network: Network) -> str:
    network.router.filter("forward", "ct state invalid drop")
    network.router.run("echo 0 > /proc/sys/net/netfilter/nf_conntrack_tcp_loose")
    return "10.0.2.2"


def masquerade(network: Network) -> str:
    network.router.filter("postrouting", "masquerade", kind="nat")
    return "10.0.2.2"


def dnat(network: Network) -> str:
    network.router.filter("prerouting", "ip daddr 10.9.9.9 dnat ip to 10.0.2.2", kind="nat")
    return "10.9.9.9"


def rewritten_sequence_numbers(network: Network) -> str:
    network.router.filter("prerouting", "iifname to1 tcp flags syn notrack", priority=-300)
    network.router.filter("forward", "iifname to1 tcp dport 7000 ct state invalid,untracked synproxy mss 1460")
    network.router.run("echo 0 > /proc/sys/net/netfilter/nf_conntrack_tcp_loose")
    return "10.0.2.2"


def stripped_option(network: Network) -> str:
    network.router.filter("forward", "reset tcp option 19")
    return "10.0.2.2"


@pytest.mark.slow
@pytest.mark.parametrize("shape", [routed, bridged, vxlan, ipv6, stateful_firewall])
def test_a_notice_crosses_networks_that_leave_segments_unchanged(network: Network, shape):
    watched = network.watch(shape(network))

    watched.kill()

    assert watched.is_noticed()


@pytest.mark.slow
@pytest.mark.parametrize("shape", [masquerade, dnat, rewritten_sequence_numbers, stripped_option])
def test_a_network_that_changes_segments_is_reported_and_passes_no_notice(network: Network, shape):
    watched = network.watch(shape(network), timeout_s=SHORT_S)

    watched.kill()

    assert watched.outcome == f"failed: {UNSIGNED}"
    assert not watched.ready.is_set()
    assert watched.is_quiet()


@pytest.mark.costly
def test_a_firewall_that_has_forgotten_the_connection_passes_no_notice(network: Network):
    stateful_firewall(network)
    watched = network.watch()

    # Connections are tracked by zone, and the new zone knows none.
    network.router.filter("prerouting", "ct zone set 1", priority=-300)
    watched.kill()

    assert watched.is_quiet()


@pytest.mark.costly
def test_a_notice_that_is_dropped_is_retransmitted(network: Network):
    watched = network.watch()
    network.router.filter("forward", "drop")
    watched.kill()
    assert watched.is_quiet()

    network.router.run("nft delete table inet test")

    assert watched.is_noticed()
