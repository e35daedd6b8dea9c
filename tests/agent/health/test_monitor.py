"""The verdicts that reach the cluster when sessions, budgets and quarantines interact."""

import asyncio
from itertools import count

import pytest

from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.outcomes.work_record import HANG_S
from pydrm.agent.reports.report_queue import PACE_S
from pydrm.core.state.records.failures import Origin, Scope
from pydrm.errors import Reconnect, Temporary
from tests.agent.agent_cluster import until
from tests.agent.scripted import Provider, in_virtual_time, raising, working

pytestmark = pytest.mark.pure


async def verdicts(provider, seconds):
    """Return the distinct failure records of the resource "r" in the next *seconds*."""
    seen = set()
    for _ in range(seconds):
        await asyncio.sleep(1)
        seen.add(provider.state.failing.get("r"))
    return seen


@in_virtual_time
async def test_good_session_restarts_the_count_although_reconnect_ends_it():
    rejected = raising(lambda: Reconnect("login failed"), open_s=1)
    sessions = iter([rejected, rejected, working, rejected, working])
    provider = Provider(lambda hold: next(sessions)(hold))
    provider.add("r")
    await asyncio.sleep(60)

    provider.handle("r").reconnect()

    assert await verdicts(provider, 10) == {None}
    assert len(provider.attempts["r"]) == 5


@in_virtual_time
async def test_long_session_is_no_relapse_if_the_handler_reports_its_end_before_raising():
    async def script(hold):
        hold.ready()
        await asyncio.sleep(60)
        hold.retrying("lost")
        raise Temporary("lost")

    provider = Provider(script)
    provider.add("r")
    await asyncio.sleep(130)

    assert provider.is_open("r")
    assert not provider.state.failing


@in_virtual_time
async def test_greeting_between_two_quarantines_does_not_end_the_failure():
    closed = FailedAttempt("", close_code=1000, reached=True, scope=None)
    script = raising(lambda: closed.attach(Temporary("closed")), open_s=0.1, messages=1)
    provider = Provider(script, give_up_after=3, quarantine_s=10)
    provider.add("r")
    await until(lambda: provider.state.quarantined)

    [failing] = await verdicts(provider, 35)

    assert failing.fault.origin is Origin.UNKNOWN
    assert len(provider.attempts["r"]) == 6


@pytest.mark.parametrize("waits", [False, True])
@in_virtual_time
async def test_limited_handler_that_is_never_ready_is_failing_unless_it_waits_for_its_turn(waits):
    async def script(hold):
        hold.hold_back(3600, "rate limited")
        await (hold.may_request() if waits else asyncio.Event().wait())

    provider = Provider(script)
    provider.add("r")
    await asyncio.sleep(HANG_S + 5)

    assert ("r" in provider.state.failing) is not waits


@in_virtual_time
async def test_verdict_that_changes_every_few_messages_is_paced():
    async def script(hold):
        hold.ready()
        for number in count():
            await asyncio.sleep(0.01)
            if number % 6:
                context_of(hold).attempts.record_failure(FailedAttempt("", in_app=True, scope=Scope.MESSAGE))
            else:
                context_of(hold).attempts.worked()

    provider = Provider(script)
    provider.add("r")
    await asyncio.sleep(10 * PACE_S)

    assert 2 <= len(provider.reports()) <= 11
