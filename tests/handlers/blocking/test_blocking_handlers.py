"""Handlers that are plain functions, on a real handle without a cluster."""

import asyncio
import contextvars
import socket
import sys
import threading
from typing import Any

import pytest

from pydrm import BlockingHold, Fenced, Permanent, Temporary
from pydrm.core.codec import decode_checkpoint
from pydrm.core.state.records.assignments import Condition
from tests.handlers.blocking.holds import held
from tests.support.waiting import PATIENCE_S, until

TENANT: contextvars.ContextVar[str] = contextvars.ContextVar("tenant")


def test_handler_runs_in_a_daemon_thread_and_saves_its_last_position() -> None:
    seen: list[object] = []

    def handler(hold: BlockingHold) -> None:
        seen.extend([threading.current_thread().daemon, TENANT.get(), hold.wait(0)])
        hold.checkpoint(hold.last_checkpoint + 1)
        hold.ready()
        seen.extend([hold.wait(), hold.releasing, hold.valid])
        hold.checkpoint(hold.last_checkpoint + 1)

    async def scenario() -> None:
        TENANT.set("acme")
        one = held(handler)
        await one.until_open()
        await one.release()
        assert decode_checkpoint(one.checkpoint or b"") == 6

    asyncio.run(scenario())
    assert seen == [True, "acme", False, True, True, True]


def test_release_shuts_down_guarded_ports_and_waits_for_the_thread() -> None:
    read: list[bytes] = []
    may_return = threading.Event()

    async def scenario(address: tuple[str, int]) -> None:
        def handler(hold: BlockingHold) -> None:
            with socket.create_connection(address) as sock:
                hold.ready()
                read.append(sock.recv(1))
            may_return.wait()

        one = held(handler, guarded=True, guard_ports=[address[1]])
        await one.until_open()
        release = asyncio.create_task(one.release(close_timeout_s=0.05))
        await until(lambda: Condition.STUCK in one.conditions and read == [b""])
        assert not release.done() and one.fence.tokens() == [7]
        may_return.set()
        await release
        assert one.fence.tokens() == []

    with socket.create_server(("127.0.0.1", 0)) as server:
        asyncio.run(scenario(server.getsockname()))


def test_release_calls_and_waits_for_on_release() -> None:
    stopped, may_return = threading.Event(), threading.Event()

    def stop() -> None:
        stopped.set()
        may_return.wait()

    def handler(hold: BlockingHold) -> None:
        hold.on_release(stop)
        hold.ready()
        stopped.wait()

    async def scenario() -> None:
        one = held(handler)
        await one.until_open()
        release = asyncio.create_task(one.release(close_timeout_s=0.05))
        await until(lambda: Condition.STUCK in one.conditions)
        may_return.set()
        await release

    asyncio.run(scenario())


def test_release_interrupts_a_checkpoint_without_quorum() -> None:
    raised: list[type] = []

    def handler(hold: BlockingHold) -> None:
        try:
            hold.checkpoint(5)
        except Fenced as error:
            raised.append(type(error))

    async def scenario() -> None:
        one = held(handler, saves=False)
        await until(lambda: one.waiter is not None)
        await one.release(close_timeout_s=60)

    asyncio.run(scenario())
    assert raised == [Fenced]


@pytest.mark.slow
def test_after_the_lease_only_an_unguarded_thread_stays_in_the_fence() -> None:
    """The watchdog exits the process for what is in the fence. A guarded thread is fenced by its sockets."""
    may_return = threading.Event()

    def handler(hold: BlockingHold) -> None:
        hold.ready()
        may_return.wait()

    async def scenario() -> None:
        unguarded, guarded = held(handler), held(handler, guarded=True)
        await until(lambda: unguarded.is_open and guarded.is_open)
        ending = asyncio.create_task(unguarded.end_lease())
        await guarded.end_lease()
        await asyncio.sleep(0.2)
        assert (unguarded.fence.tokens(), guarded.fence.tokens()) == ([7], [])
        may_return.set()
        await ending

    asyncio.run(scenario())


def test_thread_notices_an_expired_lease_without_the_event_loop() -> None:
    """After a freeze, a loop over `wait` must not act again."""
    returned = threading.Event()

    def handler(hold: BlockingHold) -> None:
        hold.ready()
        while not hold.wait(0.01):
            pass
        returned.set()

    async def scenario() -> None:
        one = held(handler)
        await one.until_open()
        one.lease.deadline = 0.0
        assert returned.wait(PATIENCE_S)
        await one.end_lease()

    asyncio.run(scenario())


def test_failed_handler_is_restarted_and_its_old_hold_is_invalid() -> None:
    holds: list[BlockingHold] = []

    def handler(hold: BlockingHold) -> None:
        holds.append(hold)
        if len(holds) == 1:
            sys.exit(1)
        raise Permanent("wrong password")

    async def scenario() -> None:
        one = held(handler)
        await until(lambda: Condition.FAILED in one.conditions)
        assert "SystemExit" in one.told[0][1] and one.handle.detail == "wrong password"
        assert one.hold.valid and not holds[0].valid
        with pytest.raises(Fenced):
            await asyncio.to_thread(holds[0].ready)
        await one.release()

    asyncio.run(scenario())


@pytest.mark.parametrize("in_wait", [False, True])
def test_sender_runs_in_the_chosen_thread(in_wait: bool) -> None:
    sent: list[tuple[str, bool]] = []

    def handler(hold: BlockingHold) -> None:
        thread = threading.current_thread()

        def send(data: str) -> None:
            if not data:
                raise Permanent("empty")
            sent.append((data, threading.current_thread() is thread))

        hold.on_send(send, in_wait=in_wait)
        hold.ready()
        hold.wait()

    async def scenario() -> None:
        one = held(handler)
        await one.until_open()
        await asyncio.gather(one.hold.send("a"), one.hold.send("b"))
        with pytest.raises(Permanent, match="empty"):
            await one.hold.send("")
        await one.release()

    asyncio.run(scenario())
    assert sent == [("a", in_wait), ("b", in_wait)]


def test_waiting_send_is_rejected_at_release() -> None:
    sent: list[str] = []

    def handler(hold: BlockingHold) -> None:
        stopped = threading.Event()
        hold.on_release(stopped.set)
        hold.on_send(sent.append, in_wait=True)
        hold.ready()
        stopped.wait()
        hold.wait()

    async def scenario() -> None:
        one = held(handler)
        await one.until_open()
        send = asyncio.create_task(one.hold.send("a"))
        await asyncio.sleep(0)
        await one.release()
        with pytest.raises(Temporary, match="nothing was sent"):
            await send

    asyncio.run(scenario())
    assert sent == []


def test_lambda_around_an_async_handler_runs_on_the_loop() -> None:
    closed: list[str] = []

    async def handler(hold: Any, name: str) -> None:
        await hold.checkpoint(5)
        hold.ready()
        try:
            await asyncio.Event().wait()
        finally:
            closed.append(name)

    async def scenario() -> None:
        one = held(lambda hold: handler(hold, "feed"))
        await one.until_open()
        await one.release()
        assert decode_checkpoint(one.checkpoint or b"") == 5

    asyncio.run(scenario())
    assert closed == ["feed"]
