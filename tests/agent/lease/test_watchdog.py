"""`Watchdog`: what is fenced at lease expiry, and when the process exits. Uses a fake clock."""

import gc
import socket
import threading
import time
from collections.abc import Iterator

import pytest

from pydrm.agent.lease.fence import SHARED, Fence
from pydrm.agent.lease.lease import Lease
from pydrm.agent.lease.watchdog import EXIT_UNFENCED, Watchdog
from pydrm.engine import SystemHost

START = 1000.0
ENDS = START + 1.7


class Scenario:
    """
    A node of incarnation 3 whose lease runs for 1.7 s more, with a margin of 0.3 s behind it.

    Attributes:
        exits: The code and the reason of each exit.
        woken: How often the app's loop was called.
    """

    def __init__(self, *, exits: bool = True) -> None:
        self.seconds = START
        self.lease = Lease()
        self.lease.incarnation, self.lease.deadline = 3, ENDS
        self.fence = Fence(exits=exits)
        self.exits: list[tuple[int, str]] = []
        self.woken = 0
        self.end = Watchdog(
            self.lease,
            self.fence,
            clock=self,
            exit=lambda code, why: self.exits.append((code, why)),
            wake_app=self._wake,
        )

    def now(self) -> float:
        return self.seconds

    def _wake(self) -> None:
        self.woken += 1

    def until(self, when: float) -> None:
        """Run the watchdog's checks on its own schedule until *when*."""
        while (at := self.seconds + self.end.look()) <= when:
            self.seconds = max(at, self.seconds + 0.001)
        self.seconds = when


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Our end of a connection, and the third party's."""
    ours, theirs = socket.socketpair()
    theirs.settimeout(10)
    with ours, theirs:
        yield ours, theirs


def test_connections_are_force_closed_at_lease_expiry(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    scenario = Scenario()
    scenario.fence.opened(7, 3, guarded=True)
    scenario.fence.register(7, 3, ours)
    scenario.until(ENDS - 0.001)
    ours.send(b"still held")
    held = theirs.recv(100)

    scenario.until(ENDS + 0.001)

    assert held == b"still held"
    assert theirs.recv(100) == b""
    assert scenario.woken == 1
    assert scenario.lease.force_closed_at == pytest.approx(ENDS, abs=0.002)


def test_shared_connections_are_force_closed_at_lease_expiry(pair: tuple[socket.socket, socket.socket]):
    ours, theirs = pair
    scenario = Scenario()
    scenario.fence.register(SHARED, 3, ours)

    scenario.until(ENDS + 0.1)

    assert theirs.recv(100) == b""


def test_old_incarnations_handles_are_fenced_despite_a_new_lease(
    pair: tuple[socket.socket, socket.socket],
):
    """The node rejoined before anything was fenced; its resources may have moved to others."""
    ours, theirs = pair
    other, others = socket.socketpair()
    scenario = Scenario()
    with other, others:
        scenario.fence.opened(7, 2, guarded=True)
        scenario.fence.register(7, 2, ours)
        scenario.fence.opened(8, 3, guarded=True)
        scenario.fence.register(8, 3, other)

        scenario.end.look()
        other.send(b"still held")

        assert theirs.recv(100) == b""
        assert others.recv(100) == b"still held"
    assert scenario.lease.force_closed_at == float("-inf"), "the lease of today is untouched"


def test_socket_connected_after_expiry_is_force_closed():
    """It was guarded in time but connected too late, because the app's thread stalled in between."""
    scenario = Scenario()
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as ours:
        scenario.fence.opened(7, 3, guarded=True)
        scenario.fence.register(7, 3, ours)
        scenario.until(ENDS + 1.0)
        ours.connect(server.getsockname())

        scenario.until(ENDS + 1.1)

        theirs, _ = server.accept()
        with theirs:
            theirs.settimeout(10)
            assert theirs.recv(100) == b""
    assert scenario.exits == []


def test_fully_guarded_handler_never_causes_a_process_exit(
    pair: tuple[socket.socket, socket.socket],
):
    """The app's loop may be blocked indefinitely, or paused in a debugger."""
    ours, _ = pair
    scenario = Scenario()
    scenario.fence.opened(7, 3, guarded=True)
    scenario.fence.register(7, 3, ours)
    scenario.fence.opened(8, 3, guarded=True)

    scenario.until(ENDS + 600)

    assert scenario.exits == []


def test_unguarded_handler_has_half_the_margin_to_finish():
    """Then the process exits, before another node may hold the resource."""
    scenario = Scenario()
    for token in (7, 8, 9):
        scenario.fence.opened(token, 3, guarded=False)
    scenario.until(ENDS + 0.05)
    scenario.fence.closed(8)
    scenario.until(ENDS + 0.149)
    before = list(scenario.exits)

    scenario.until(ENDS + 0.299)

    assert before == []
    ((code, why),) = scenario.exits
    assert code == EXIT_UNFENCED == 70
    assert "2 handlers" in why
    assert "tokens 7, 9" in why
    assert 'on_unfenced="token"' in why and "single node" in why and "rejects stale fencing tokens" in why


def test_handler_that_finishes_in_time_causes_no_exit():
    scenario = Scenario()
    scenario.fence.opened(7, 3, guarded=False)
    scenario.until(ENDS + 0.14)
    scenario.fence.closed(7)

    scenario.until(ENDS + 5)

    assert scenario.exits == []


def test_a_new_incarnation_gives_a_handler_of_an_old_one_no_more_time():
    scenario = Scenario()
    scenario.fence.opened(7, 3, guarded=False)
    scenario.until(ENDS + 0.05)
    scenario.lease.deadline, scenario.lease.incarnation = ENDS + 100, 4
    scenario.fence.opened(8, 4, guarded=False)

    scenario.until(ENDS + 0.3)

    ((_, why),) = scenario.exits
    assert "tokens 7)" in why


def test_restored_lease_cancels_the_exit_for_a_running_handler():
    """The resource is this node's again, under the same token."""
    scenario = Scenario()
    scenario.fence.opened(7, 3, guarded=False)
    scenario.until(ENDS + 0.05)
    scenario.lease.deadline = ENDS + 10

    scenario.until(ENDS + 9)

    assert scenario.exits == []


def test_handler_that_reopens_under_its_token_gets_its_full_time_at_the_next_expiry():
    """The watchdog must forget when the handle of the first expiry had to exit, or the process exits at once."""
    scenario = Scenario()
    scenario.fence.opened(7, 3, guarded=False)
    scenario.until(ENDS + 0.05)
    scenario.fence.closed(7)
    scenario.lease.deadline = ENDS + 5
    scenario.until(ENDS + 1)
    scenario.fence.opened(7, 3, guarded=False)

    scenario.until(ENDS + 5.05)

    assert (scenario.woken, scenario.exits) == (2, [])


def test_handler_that_was_still_connecting_gets_its_full_time_at_the_next_expiry():
    """None of its sockets could be shut down, and the watchdog must forget it all the same."""
    scenario = Scenario()
    with socket.socket() as connecting:
        scenario.fence.opened(7, 3, guarded=False)
        scenario.fence.register(7, 3, connecting)
        scenario.until(ENDS + 0.05)
        scenario.fence.closed(7)
    scenario.lease.deadline = ENDS + 5
    scenario.until(ENDS + 1)
    scenario.fence.opened(7, 3, guarded=False)

    scenario.until(ENDS + 5.05)

    assert (scenario.woken, scenario.exits) == (2, [])


def test_expiry_is_not_recorded_for_a_handle_of_an_old_incarnation():
    """The current one has lost no connection, so a renewal that is in flight may still extend its lease."""
    scenario = Scenario()
    scenario.seconds = ENDS + 0.01
    scenario.fence.opened(7, 2, guarded=True)

    scenario.end.look()

    assert (scenario.woken, scenario.lease.force_closed_at) == (1, float("-inf"))


def test_expiry_is_recorded_once_however_long_a_handle_takes_to_exit():
    """Only a renewal after that time restores the lease, so a time that kept moving would prevent that."""
    scenario = Scenario()
    scenario.fence.opened(7, 3, guarded=True)

    scenario.until(ENDS + 1)

    assert scenario.lease.force_closed_at == pytest.approx(ENDS, abs=0.002)


def test_unguarded_handler_is_watched_closely_under_a_long_lease():
    """It has half the margin to exit, and the usual interval between two checks is a quarter of it."""
    scenario = Scenario()
    scenario.lease.margin_s = 4.0
    scenario.fence.opened(7, 3, guarded=False)

    scenario.until(ENDS + 2.1)

    assert [code for code, _ in scenario.exits] == [EXIT_UNFENCED]


def test_shared_socket_that_is_still_connecting_is_watched_closely_under_a_long_lease():
    """Its shutdown fails until it has connected, and it could send until the next check."""
    scenario = Scenario()
    scenario.lease.margin_s = 4.0
    with socket.socket() as ours:
        scenario.fence.register(SHARED, 3, ours)
        scenario.until(ENDS + 0.5)

        assert scenario.end.look() <= 0.05


def test_process_does_not_exit_with_token_fencing():
    scenario = Scenario(exits=False)
    scenario.fence.opened(7, 3, guarded=False)

    scenario.until(ENDS + 60)

    assert scenario.exits == []


def test_checks_are_frequent_enough_to_detect_a_suspend():
    scenario = Scenario()

    assert 0 < scenario.end.look() <= 0.3 / 4
    scenario.seconds = ENDS - 0.01
    assert scenario.end.look() == pytest.approx(0.01)


# --- the threads -----------------------------------------------------------------------------------------------------


class Blocking:
    """Its finalizer blocks, like one that logs to a stopped terminal."""

    def __init__(self, blocked: threading.Event, free: threading.Event) -> None:
        self.itself = self
        self._blocked, self._free = blocked, free

    def __del__(self) -> None:
        self._blocked.set()
        self._free.wait(30)


def test_a_finalizer_of_the_app_that_blocks_one_thread_does_not_block_the_other():
    """Python's collector runs finalizers on any thread, but never on two at once."""
    host = SystemHost()
    blocked, free = threading.Event(), threading.Event()
    looks: dict[int, int] = {}
    armed = threading.Event()

    def new_look():
        garbage: list[object] = []

        def look() -> float:
            me = threading.get_ident()
            looks[me] = looks.get(me, 0) + 1
            if armed.is_set() and not blocked.is_set():
                garbage.append(Blocking(blocked, free))
                garbage.clear()
                gc.collect()
            elif blocked.is_set():
                gc.collect()
            return 0.001

        return look

    looking = host.call_repeatedly(new_look, "test")
    try:
        armed.set()
        assert blocked.wait(30)
        before = sum(looks.values())
        deadline = time.monotonic() + 30
        while sum(looks.values()) < before + 20 and time.monotonic() < deadline:
            time.sleep(0.001)
        assert sum(looks.values()) >= before + 20
    finally:
        free.set()
        looking.stop()


@pytest.mark.plants_bug
def test_failed_check_is_retried():
    """Memory may run out briefly. If the thread died, nothing would enforce the lease expiry."""
    calls: list[threading.Thread] = []
    again = threading.Event()

    def new_check():
        def check() -> float:
            calls.append(threading.current_thread())
            if len(calls) > 20 and len(set(calls)) == 2:
                again.set()
            raise MemoryError

        return check

    checking = SystemHost().call_repeatedly(new_check, "test")
    try:
        assert again.wait(30)
    finally:
        checking.stop()
        # A check that is still running would fail during the next test.
        for thread in set(calls):
            thread.join()

    assert len(set(calls)) == 2


class Exited(Exception):
    """Raised instead of exiting the process."""


@pytest.fixture
def exits(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    codes: list[int] = []

    def exit(code: int) -> None:
        codes.append(code)
        raise Exited

    monkeypatch.setattr("os._exit", exit)
    return codes


def test_process_exits_even_if_logging_fails(exits: list[int], monkeypatch: pytest.MonkeyPatch):
    """No thread can be started at the limit of processes, or without memory."""

    def fail(why: str, *, timeout_s: float) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr("pydrm.engine.runtime.host.log_fatal", fail)

    with pytest.raises(Exited):
        SystemHost().exit(70, "why")

    assert exits == [70]


def test_second_thread_exits_the_process_if_the_first_is_blocked(exits: list[int], monkeypatch: pytest.MonkeyPatch):
    """The first thread is blocked by a finalizer while logging the reason."""
    blocked, free = threading.Event(), threading.Event()

    def block(why: str, *, timeout_s: float) -> None:
        blocked.set()
        free.wait(30)

    monkeypatch.setattr("pydrm.engine.runtime.host.log_fatal", block)
    host = SystemHost()

    def first() -> None:
        with pytest.raises(Exited):
            host.exit(70, "why")

    thread = threading.Thread(target=first)
    thread.start()
    assert blocked.wait(30)
    with pytest.raises(Exited):
        host.exit(70, "why")
    before = list(exits)
    free.set()
    thread.join(30)

    assert before == [70]


@pytest.mark.parametrize("node_exits", [False, True])
@pytest.mark.parametrize("handler_exits", [None, False, True])
def test_handler_overrides_on_unfenced_and_the_exit_names_its_resource(node_exits: bool, handler_exits: bool | None):
    scenario = Scenario(exits=node_exits)
    for token, resource, exits in ((7, "ann\x1b", handler_exits), (9, "bob", False)):
        scenario.fence.describe(token, resource, exits=exits)
        scenario.fence.opened(token, 3, guarded=False)

    scenario.until(ENDS + 1)

    assert len(scenario.exits) == (node_exits if handler_exits is None else handler_exits)
    assert all(r"(resources 'ann\x1b'; tokens 7)" in why for _, why in scenario.exits)
