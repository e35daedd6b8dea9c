"""`before_close`, `retrying` and `note_loss` under the fixtures and the conformance checks."""

import asyncio
from contextlib import suppress

import pytest

from pydrm import ConfigurationError, Resource
from pydrm.testing.conformance import check_kind
from pydrm.testing.fixtures import pydrm_hold
from pydrm.text.wording import UNKNOWN_CAUSE
from tests.scenarios.docs.pages import blocks
from tests.support.virtual_time import VirtualTime

__all__ = ["pydrm_hold"]

VIEWS = pytest.mark.parametrize("view", [lambda hold: hold, lambda hold: hold.blocking()], ids=["async", "blocking"])


@VIEWS
@pytest.mark.parametrize("has_ended", [False, True])
def test_function_is_awaited_once_unless_the_lease_has_ended(pydrm_hold, view, has_ended):
    hold, calls = pydrm_hold(), []

    async def finish():
        calls.append(hold.valid)

    view(hold).before_close(finish)
    if has_ended:
        hold.end()

    asyncio.run(hold.begin_close())
    asyncio.run(hold.begin_close())

    assert calls == ([] if has_ended else [True])


def test_lambda_without_an_awaitable_fails_the_test(pydrm_hold):
    hold = pydrm_hold()
    hold.before_close(lambda: None)

    with pytest.raises(ConfigurationError, match="must be async"):
        asyncio.run(hold.begin_close())


@VIEWS
def test_causes_are_recorded_without_secrets(pydrm_hold, view):
    hold = pydrm_hold()

    view(hold).retrying("HTTP 401", origin="third_party", cause=f"{hold.secret('hunter2')} is revoked")
    view(hold).ready()
    view(hold).retrying("timeout")

    assert hold.states == [("retrying", "HTTP 401"), ("open", ""), ("retrying", "timeout")]
    assert hold.causes == [("third_party", "{redacted} is revoked"), ("unknown", UNKNOWN_CAUSE)]


@VIEWS
def test_losses_are_recorded_without_secrets_also_after_the_end(pydrm_hold, view):
    hold = pydrm_hold()

    view(hold).note_loss(f"{hold.secret('hunter2')} is invalid")
    view(hold).note_loss("nothing", 0)
    hold.end()
    view(hold).note_loss("cancelled", 3)

    assert hold.losses == [("{redacted} is invalid", 1), ("cancelled", 3)]


class Server:
    is_up = False
    sessions = 0

    async def start(self):
        self.is_up = True

    async def stop(self):
        self.is_up = False

    def is_held(self):
        return self.sessions > 0


def check(work_s, close_s):
    """Check a handler that uses all three, with a `close_timeout` of 5 s."""
    server = Server()

    async def handler(hold):
        async def finish():
            try:
                await asyncio.sleep(work_s)
            except asyncio.CancelledError:
                hold.note_loss("a listener was cancelled")
                raise

        hold.before_close(finish)
        try:
            while True:
                server.sessions = int(server.is_up)
                if server.is_up:
                    hold.ready()
                else:
                    hold.retrying("refused", origin="third_party", cause="the server is down")
                await asyncio.sleep(0.05)
        finally:
            server.sessions = 0
            await asyncio.sleep(close_s)

    with VirtualTime() as clock:
        clock.run(check_kind(handler, Resource("r1", kind="mine"), server))


def test_conforming_handler_has_its_usual_time_after_the_function(caplog):
    check(work_s=60, close_s=4)

    assert "a listener was cancelled" in caplog.text
    assert "force-closing" not in caplog.text


def test_function_gives_a_slow_handler_no_extra_time():
    with pytest.raises(AssertionError, match="was force-closed"):
        check(work_s=0, close_s=6)


@pytest.mark.parametrize(("is_planned", "stored", "lost"), [(True, [0, 1, 2], []), (False, [], [2])])
def test_printed_function_finishes_or_counts_the_waiting_jobs(pydrm_hold, is_planned, stored, lost):
    """A lost lease or a failure doesn't call the function of `before_close`."""
    hold, jobs, done = pydrm_hold(), asyncio.Queue(), []

    async def store(job):
        await asyncio.sleep(1)
        done.append(job)

    async def main():
        handler = asyncio.create_task(page["work_on"](hold, jobs))
        await asyncio.sleep(0)
        if is_planned:
            await hold.begin_close()
        handler.cancel()
        with suppress(asyncio.CancelledError):
            await handler

    [code] = [block.code for block in blocks("python") if "def work_on" in block.code]
    exec(code, page := {"asyncio": asyncio, "store": store})
    for job in range(3):
        jobs.put_nowait(job)
    with VirtualTime() as clock:
        clock.run(main())

    assert (done, [count for _, count in hold.losses]) == (stored, lost)
