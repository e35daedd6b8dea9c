"""
What a handle concludes from its runs.

This is more than status: the next holder's backoff, the end of an overlap, `resume` and cooldowns depend on it.
"""

import asyncio

import pytest

from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.outcomes.progress import GREETING_MESSAGES_MAX
from pydrm.agent.handles.outcomes.work_record import HANG_S
from pydrm.core.state.records.failures import Origin, Scope
from pydrm.errors import Reconnect, Temporary
from tests.agent.handles.handlers import forever, no_route
from tests.agent.handles.one_handle import CONNECTION, POLL, OneHandle
from tests.agent.scripted import API, Provider, in_virtual_time, raising, working


def session(error, scope, *, messages=0):
    """Return a script that is open for a second, and then ends with *error* in *scope*."""
    return raising(lambda: FailedAttempt("", scope=scope).attach(error("closed")), open_s=1, messages=messages)


async def returning(hold):
    pass


REFUSED = raising(no_route)
LOST = session(Temporary, Scope.ATTEMPT)
REJECTED = session(Temporary, Scope.SESSION)
REOPENED = session(Reconnect, Scope.SESSION)


def failing_scope(one):
    verdict = one.context.attempts.verdict
    return verdict.scope if verdict.since_ms else None


@pytest.mark.parametrize(
    ("scripts", "scope"),
    [
        pytest.param([returning], Scope.ATTEMPT, id="returns at once"),
        pytest.param([session(Reconnect, None)], None, id="reconnects"),
        pytest.param([session(Temporary, Scope.CALLBACK)], Scope.CALLBACK, id="callback fails"),
        pytest.param([REJECTED] * 3, Scope.SESSION, id="three rejections"),
        pytest.param([REJECTED, REJECTED, REFUSED, REJECTED], Scope.SESSION, id="no connection in between"),
        pytest.param([REJECTED, REJECTED, LOST, REJECTED], Scope.ATTEMPT, id="another end in between"),
        pytest.param([REOPENED] * 3, Scope.SESSION, id="three reconnects without data"),
        pytest.param([session(Reconnect, Scope.SESSION, messages=9), REOPENED, REOPENED], None, id="one had data"),
    ],
)
@in_virtual_time
async def test_verdict_after_several_runs(scripts, scope):
    one = OneHandle(*scripts, forever, backoff_s=1)

    await one.at(15)

    assert (len(one.runs), failing_scope(one)) == (len(scripts) + 1, scope)


@pytest.mark.parametrize(
    ("kind", "failures", "backoff_s", "scope"),
    [
        (CONNECTION, 1, 1, None),
        (CONNECTION, 2, 1, Scope.ATTEMPT),
        (CONNECTION, 1, 30, Scope.ATTEMPT),
        (POLL, 1, 1, Scope.ATTEMPT),
    ],
)
@in_virtual_time
async def test_opening_only_ends_a_single_recent_failure_of_a_connection(kind, failures, backoff_s, scope):
    one = OneHandle(*[REFUSED] * failures, working, kind=kind, backoff_s=backoff_s)

    await one.at(failures * backoff_s + 0.5)

    assert (one.handle.works, failing_scope(one)) == (True, scope)


@pytest.mark.parametrize(("kind", "script"), [(CONNECTION, working), (POLL, forever)], ids=["quiet", "not due"])
@in_virtual_time
async def test_idle_resource_is_not_failing(kind, script):
    one = OneHandle(script, kind=kind)

    await one.at(2 * HANG_S)

    assert (failing_scope(one), one.handle.detail) == (None, "")


@pytest.mark.parametrize(("detail", "origin"), [("the callback failed", Origin.APP), ("", None)])
@in_virtual_time
async def test_stall_records_where_it_arose(detail, origin):
    """The origin decides which recovery ends the wait."""
    one = OneHandle(working)
    await one.at(1)

    one.context.status.stalled(detail, 100, FailedAttempt("", in_app=True, scope=Scope.CALLBACK))

    fault = one.context.attempts.verdict.fault
    assert (fault and fault.origin) is origin


@in_virtual_time
async def test_resource_is_only_reopening_after_a_failure_until_the_attempt_has_a_result():
    """`resume` is ignored meanwhile."""
    one = OneHandle(raising(Reconnect), forever, backoff_s=1)
    await one.at(2)
    one.context.attempts.record_failure(FailedAttempt(""))
    assert one.handle.is_reopening_after_failure

    one.hold.retrying("rejected")

    assert not one.handle.is_reopening_after_failure


@in_virtual_time
async def test_proof_of_stability_lasts_as_long_as_the_connection():
    one = OneHandle(working)
    await one.at(10)
    one.handle.prove()

    one.hold.ready("subscribed")
    assert one.handle.proven

    one.hold.retrying("lost")
    assert (one.handle.proven, one.handle.progress.open_since) == (False, None)


@in_virtual_time
async def test_time_spent_retrying_does_not_make_a_connection_stable():
    """That would reset the backoff of a resource that never opens."""
    one = OneHandle(forever)
    await one.at(1)

    one.hold.retrying("refused")

    await one.at(10)
    assert not one.handle.progress.is_stable


@pytest.mark.parametrize(("messages", "cooldown_s"), [(GREETING_MESSAGES_MAX, 2), (GREETING_MESSAGES_MAX + 1, 0.5)])
@in_virtual_time
async def test_cooldowns_keep_doubling_unless_a_connection_has_had_more_than_a_greeting(messages, cooldown_s):
    cooldowns = []

    async def script(hold):
        if len(provider.attempts["r"]) == 2:
            await raising(no_route, open_s=0.1, messages=messages)(hold)
        delay_s = 0.5 if cooldowns else 1
        cooldowns.append(
            context_of(hold).attempts.failed(
                FailedAttempt("", 429, reached=True, retry_after_s=delay_s, doubtful_s=100)
            )
        )
        raise Temporary("HTTP 429", delay=1.2 if len(cooldowns) == 1 else 100)

    provider = Provider(script)
    provider.add("r")

    await asyncio.sleep(4)

    assert cooldowns == pytest.approx([1, cooldown_s], abs=0.1)


@in_virtual_time
async def test_open_connection_is_only_a_sign_of_recovery_if_it_is_the_first_or_its_kind_says_so():
    """Otherwise each connection would make the failing resources of its third party retry."""
    provider = Provider(working)
    provider.add("first")
    await asyncio.sleep(0.2)
    first = provider.handle("first")
    assert (first.third_party, first.is_only_one_open, first.responds) == (API, True, False)

    provider.add("second")
    await asyncio.sleep(0.2)
    first.context.attempts.server_is_healthy()

    assert (first.is_only_one_open, first.responds) == (False, True)


@in_virtual_time
async def test_node_holds_a_resource_during_its_backoff():
    provider = Provider(raising(lambda: Temporary("later", delay=100)))
    provider.add("r")

    await asyncio.sleep(0.2)

    assert provider.nodes["a"].agent.holds("r")
