"""DNS lookups: scheduling, shared results and shutdown."""

import asyncio
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from pydrm.system import dns as names
from pydrm.system.dns import HANGS_AFTER_S, Address, Resolver, numeric_host, resolve
from pydrm.testing.ports import Ports
from tests.support.waiting import PATIENCE_S, until
from tests.system.child import in_child


def at(host: str, port: int = 0) -> Address:
    return (socket.AF_INET, (host, port))


class NameServer:
    """
    Resolves each name to 127.0.0.1 when the test allows it.

    Attributes:
        asked: The names, in the order in which their lookups began.
        now: The time in seconds, advanced only by the test.
    """

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.now = 0.0
        self._changed = threading.Condition()
        self._silent: set[str] = set()

    def look_up(self, host: str) -> list[Address]:
        with self._changed:
            self.asked.append(host)
            self._changed.notify_all()
            assert self._changed.wait_for(lambda: host not in self._silent, PATIENCE_S)
        if host.startswith("no-"):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [at("127.0.0.1")]

    def silence(self, *hosts: str) -> None:
        """Let these names hang until `speak`."""
        self._silent.update(hosts)

    def speak(self, *, after_s: float = 0.0) -> None:
        """Complete all pending lookups after the given number of seconds."""
        with self._changed:
            self.now += after_s
            self._silent.clear()
            self._changed.notify_all()

    async def heard(self, count: int) -> None:
        """Wait until the given number of lookups have started."""
        await until(lambda: len(self.asked) >= count)


@pytest.fixture
def server() -> Iterator[NameServer]:
    server = NameServer()
    yield server
    server.speak()


@pytest.fixture
def resolver(server: NameServer) -> Resolver:
    return Resolver(server.look_up, lambda: server.now)


Run = Callable[[Coroutine[Any, Any, None]], None]


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Run:
    new_loop = pytest.importorskip(request.param).new_event_loop

    def run(scenario: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(asyncio.wait_for(scenario, PATIENCE_S))

    return run


def asking(resolver: Resolver, *hosts: str) -> list[asyncio.Task[list[Address]]]:
    return [asyncio.create_task(resolver.resolve(host, 80)) for host in hosts]


def test_ip_literal_is_not_resolved(run: Run, resolver: Resolver, server: NameServer):
    async def scenario() -> None:
        assert await resolver.resolve("10.0.0.1", 80) == [at("10.0.0.1", 80)]
        assert await resolver.resolve("::1", 80) == [(socket.AF_INET6, ("::1", 80))]
        assert server.asked == []

    run(scenario())


def test_addresses_keep_the_system_order_without_duplicates(run: Run, monkeypatch: pytest.MonkeyPatch):
    six, four = ("fe80::1", 0, 0, 2), ("127.0.0.1", 0)
    found = [(socket.AF_INET6, 1, 6, "", six), (socket.AF_INET, 1, 6, "", four), (socket.AF_INET6, 1, 6, "", six)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)

    async def scenario() -> None:
        addresses = await resolve("both.test", 80)

        assert addresses == [(socket.AF_INET6, ("fe80::1", 80, 0, 2)), at("127.0.0.1", 80)]
        assert [numeric_host(address) for address in addresses] == ["fe80::1%2", "127.0.0.1"]

    run(scenario())


def test_localhost_is_known(run: Run):
    async def scenario() -> None:
        assert at("127.0.0.1", 80) in await resolve("localhost", 80)

    run(scenario())


def test_concurrent_lookups_of_a_name_are_shared(run: Run, resolver: Resolver, server: NameServer):
    """And again for those that ask later."""

    async def scenario() -> None:
        server.silence("a")
        waiting = asking(resolver, "a", "a", "a")
        await server.heard(1)
        waiting += asking(resolver, "a")
        await asyncio.sleep(0)
        server.speak()

        assert await asyncio.gather(*waiting) == 4 * [[at("127.0.0.1", 80)]]
        assert server.asked == ["a"]
        await resolver.resolve("a", 80)
        assert server.asked == ["a", "a"]

    run(scenario())


def test_loops_of_different_threads_share_a_look_up(run: Run, resolver: Resolver, server: NameServer):
    async def scenario() -> None:
        server.silence("a")
        (here,) = asking(resolver, "a")
        await server.heard(1)
        joined = threading.Event()

        async def elsewhere() -> list[Address]:
            (there,) = asking(resolver, "a")
            await asyncio.sleep(0)
            joined.set()
            return await there

        there = asyncio.create_task(asyncio.to_thread(asyncio.run, elsewhere()))
        await asyncio.to_thread(joined.wait, PATIENCE_S)
        server.speak()

        assert await here == await there == [at("127.0.0.1", 80)]
        assert server.asked == ["a"]

    run(scenario())


def test_cancelled_caller_does_not_cancel_a_shared_lookup(run: Run, resolver: Resolver, server: NameServer):
    async def scenario() -> None:
        server.silence("a")
        first, second = asking(resolver, "a", "a")
        await server.heard(1)
        first.cancel()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await resolver.resolve("a", 80)
        server.speak()

        assert await second == [at("127.0.0.1", 80)]
        assert first.cancelled()
        assert server.asked == ["a"]

    run(scenario())


def test_all_waiters_get_the_resolution_error(run: Run, resolver: Resolver, server: NameServer):
    async def scenario() -> None:
        responses = await asyncio.gather(*asking(resolver, "no-a", "no-a"), return_exceptions=True)

        assert [type(response) for response in responses] == [socket.gaierror, socket.gaierror]

    run(scenario())


def test_hanging_lookups_do_not_starve_others(run: Run, resolver: Resolver, server: NameServer):
    """A third party's name server is silent. Healthy third parties are found, those that are new here as well."""
    hanging = [f"hangs-{number}" for number in range(60)]

    async def scenario() -> None:
        await resolver.resolve("known", 80)
        server.silence(*hanging)
        waiting = asking(resolver, *hanging)
        begun = names._BUSY_MAX[names._Speed.NEW]
        await server.heard(1 + begun)

        assert await resolver.resolve("known", 80)
        assert server.asked[1 + begun :] == ["known"]  # the others wait for a thread

        server.speak(after_s=HANGS_AFTER_S + 1)
        await asyncio.gather(*waiting)
        server.asked.clear()
        server.silence(*hanging)
        asking(resolver, *hanging[:begun])
        begun = names._BUSY_MAX[names._Speed.HUNG]
        await server.heard(begun)

        assert await resolver.resolve("new", 80)
        assert await resolver.resolve("known", 80)
        assert server.asked[begun:] == ["new", "known"]

    run(scenario())


def test_queued_lookups_run_when_a_thread_is_free(run: Run, resolver: Resolver, server: NameServer):
    """And threads end when nothing waits."""
    crowd = [f"name-{number}" for number in range(200)]

    async def scenario() -> None:
        server.silence(*crowd)
        waiting = asking(resolver, *crowd)
        await server.heard(names._BUSY_MAX[names._Speed.NEW])
        server.speak()

        assert await asyncio.gather(*waiting) == 200 * [[at("127.0.0.1", 80)]]
        assert sorted(server.asked) == sorted(crowd)
        assert resolver._busy == 0

    run(scenario())


def test_without_a_thread_a_look_up_fails_and_the_next_one_may_succeed(
    run: Run, resolver: Resolver, monkeypatch: pytest.MonkeyPatch
):
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async def scenario() -> None:
        with monkeypatch.context() as patched:
            patched.setattr(threading.Thread, "start", refuse)
            with pytest.raises(OSError, match="cannot look up a: can't start new thread"):
                await resolver.resolve("a", 80)

        assert await resolver.resolve("a", 80) == [at("127.0.0.1", 80)]

    run(scenario())


def test_a_forked_child_looks_names_up_by_itself(monkeypatch: pytest.MonkeyPatch):
    """The look-up that was under way at the fork, and its thread, are the parent's."""
    begun, over = threading.Event(), threading.Event()
    parent = os.getpid()

    def getaddrinfo(*_: object, **__: object) -> list[Any]:
        if os.getpid() == parent:
            begun.set()
            over.wait(PATIENCE_S)
        return [(socket.AF_INET, 1, 6, "", ("127.0.0.1", 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    def look_up() -> None:
        assert asyncio.run(asyncio.wait_for(resolve("a.test", 80), PATIENCE_S)) == [at("127.0.0.1", 80)]

    looking = threading.Thread(target=look_up)
    looking.start()
    begun.wait(PATIENCE_S)
    with names._resolver._lock:
        code = in_child(look_up)
    over.set()
    looking.join()

    assert code == 0


SILENT = """
import asyncio, socket, sys, threading

begun = threading.Event()

def getaddrinfo(*_, **__):
    begun.set()
    threading.Event().wait()

socket.getaddrinfo = getaddrinfo

async def look_up_has_begun():
    while not begun.is_set():
        await asyncio.sleep(0.001)
"""

CALLER = """
from pydrm.system.dns import resolve

async def main():
    looking = asyncio.create_task(resolve("a.test", 80))
    await look_up_has_begun()
    looking.cancel()

asyncio.run(main())
print("ended")
"""

NODE = """
from pydrm import ResourceManager

async def main():
    drm = ResourceManager(
        cluster="names", node="a", bind=sys.argv[1], peers={"b": "b.test:7001", "c": "c.test:7001"},
        data_dir=sys.argv[2], insecure=True,
    )
    starting = asyncio.create_task(drm.start())
    await look_up_has_begun()
    await drm.stop()
    await asyncio.gather(starting, return_exceptions=True)

asyncio.run(main())
print("ended")
"""


@pytest.mark.slow
@pytest.mark.parametrize("app", [CALLER, NODE], ids=["a caller", "a node whose peers have names"])
def test_pending_lookup_does_not_block_shutdown(app: str, tmp_path: Path):
    """Not a loop, a node or the interpreter. The name server never answers, so a process that waited would not end."""
    with Ports() as ports:
        ended = subprocess.run(
            [sys.executable, "-c", SILENT + app, f"127.0.0.1:{ports.reserve()}", str(tmp_path / "data")],
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )

    assert (ended.stdout, ended.returncode) == ("ended\n", 0), ended.stderr
