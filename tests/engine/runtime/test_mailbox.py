"""
`Mailbox`: calls posted from any thread run on the loop, in order.

`Futures`: a result set on one thread arrives once on another, and no caller waits forever.
"""

import asyncio
import contextvars
import threading
from functools import partial

import pytest

from pydrm.engine.runtime.mailbox import Futures, Mailbox
from pydrm.errors import Unavailable
from tests.engine.loops import on_a_loop
from tests.support.waiting import until


@on_a_loop
async def test_calls_run_on_the_loop_in_the_order_in_which_they_were_posted():
    """With their arguments, and not before the poster is done."""
    ran = []
    mailbox = Mailbox(asyncio.get_running_loop())

    for number in range(1000):
        mailbox.post(ran.append, number)
    before = list(ran)
    await until(lambda: len(ran) == 1000)

    assert before == []
    assert ran == list(range(1000))


@on_a_loop
async def test_calls_run_on_the_loop_thread_in_per_thread_order():
    """For any interleaving of the threads."""
    ran = []
    mailbox = Mailbox(asyncio.get_running_loop())

    def post(name: str) -> None:
        for number in range(500):
            mailbox.post(lambda item: ran.append((item, threading.get_ident())), (name, number))

    threads = [threading.Thread(target=post, args=(name,)) for name in "abc"]
    for thread in threads:
        thread.start()
    await until(lambda: len(ran) == 1500)
    for thread in threads:
        thread.join()

    for name in "abc":
        assert [number for (of, number), _ in ran if of == name] == list(range(500))
    assert {thread for _, thread in ran} == {threading.get_ident()}


@on_a_loop
async def test_many_posts_wake_the_loop_once():
    """Waking costs a system call, and one change in the cluster can cause thousands of posts."""
    loop, woken, ran = asyncio.get_running_loop(), [], []

    class Loop:
        def call_soon_threadsafe(self, call: object, context: object) -> None:
            woken.append(call)
            loop.call_soon_threadsafe(call)

    mailbox = Mailbox(Loop())
    for number in range(100):
        mailbox.post(ran.append, number)
    await until(lambda: len(ran) == 100)
    mailbox.post(ran.append, 100)
    await until(lambda: len(ran) == 101)

    assert len(woken) == 2


@on_a_loop
async def test_a_call_that_is_posted_by_a_call_runs_after_earlier_ones():
    """So a call that posts another does not block the loop."""
    ran = []
    mailbox = Mailbox(asyncio.get_running_loop())

    mailbox.post(lambda: (ran.append("first"), mailbox.post(ran.append, "third")))
    mailbox.post(ran.append, "second")
    await until(lambda: len(ran) == 3)

    assert ran == ["first", "second", "third"]


@on_a_loop
@pytest.mark.plants_bug
async def test_failing_receiver_does_not_drop_other_calls(caplog: pytest.LogCaptureFixture):
    """Its failure is logged, with its traceback."""
    ran = []
    mailbox = Mailbox(asyncio.get_running_loop())

    mailbox.post(ran.append, "before")
    mailbox.post(int, "no number")
    mailbox.post(ran.append, "after")
    await until(lambda: len(ran) == 2)

    assert ran == ["before", "after"]
    (record,) = caplog.records
    assert record.levelname == "ERROR"
    assert record.exc_info is not None
    assert record.exc_info[0] is ValueError


def test_posts_to_a_closed_loop_are_dropped():
    """The loop's owner is gone and waits for nothing. The caller gets no error."""
    loop = asyncio.new_event_loop()
    mailbox = Mailbox(loop)
    loop.close()
    ran = []

    mailbox.post(ran.append, 1)
    mailbox.post(ran.append, 2)

    assert ran == []


def answers() -> Futures:
    return Futures(asyncio.get_running_loop(), missing=lambda: Unavailable("no answer"))


def future() -> asyncio.Future[object]:
    return asyncio.get_running_loop().create_future()


def elsewhere(*calls: partial[None]) -> None:
    """Make *calls* on another thread; return when all are made."""

    def run() -> None:
        for call in calls:
            call()

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()


@on_a_loop
async def test_each_caller_gets_its_own_result():
    """From another thread, and whether or not it waits already."""
    given, raised = future(), future()
    made = answers()
    waiting = asyncio.ensure_future(made.wait(given, 60))
    await asyncio.sleep(0)

    elsewhere(partial(made.give, given, "yes"), partial(made.give, raised, Unavailable("no")))

    assert await waiting == "yes"
    with pytest.raises(Unavailable, match="no"):
        await made.wait(raised, 60)


@on_a_loop
async def test_only_the_first_result_counts_and_a_cancelled_caller_gets_none():
    """The engine may fail while an answer is on its way."""
    twice, cancelled = future(), future()
    made = answers()
    waiting = asyncio.ensure_future(made.wait(cancelled, 60))
    await asyncio.sleep(0)
    waiting.cancel()

    for result in ("first", Unavailable("second")):
        elsewhere(partial(made.give, twice, result), partial(made.give, cancelled, result))

    assert await made.wait(twice, 60) == "first"
    with pytest.raises(asyncio.CancelledError):
        await waiting


@on_a_loop
async def test_a_caller_without_an_answer_gets_an_error():
    """After its own deadline, not that of other callers."""
    made = answers()
    patient = asyncio.ensure_future(made.wait(given := future(), 60))
    with pytest.raises(Unavailable, match="no answer"):
        await made.wait(future(), 0.01)

    assert not patient.done()
    made.give(given, "at last")
    assert await patient == "at last"


@on_a_loop
async def test_a_call_does_not_inherit_the_context_of_a_poster():
    """One handler's `guard_ports` would apply to the engine, and to the tasks that it starts for other resources."""
    poster, seen = contextvars.ContextVar("poster", default="nobody"), []
    mailbox = Mailbox(asyncio.get_running_loop())

    poster.set("a handler")
    mailbox.post(lambda: seen.append(poster.get()))
    await until(lambda: seen)

    assert seen == ["nobody"]
