"""The rules of `RetrySchedule`, in their order."""

import asyncio

import pytest

from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.core.state.records.failures import Scope
from pydrm.errors import Elsewhere, Reconnect, Temporary
from pydrm.system.backoff import Backoff
from tests.agent.agent_cluster import until
from tests.agent.handles.handlers import given_up
from tests.agent.scripted import Provider, in_virtual_time, raising, responding, working

pytestmark = pytest.mark.pure


@in_virtual_time
async def test_stable_connection_resets_the_backoff_and_the_count():
    provider = Provider(raising(ConnectionResetError, open_s=6), "ab")
    provider.add("r")
    await asyncio.sleep(120)

    assert len(set(provider.nodes_of("r"))) == 1
    assert len(provider.attempts["r"]) == 20


@pytest.mark.parametrize(("attempt_s", "give_up_after", "attempts"), [(0, 4, 4), (15, 10, 3)])
@in_virtual_time
async def test_resource_moves_after_too_many_failures_or_too_long(attempt_s, give_up_after, attempts):
    async def fail(hold):
        await asyncio.sleep(attempt_s)
        raise TimeoutError

    provider = Provider(fail, "ab", give_up_after=give_up_after)
    provider.add("r")
    await until(lambda: len(set(provider.nodes_of("r"))) == 2)

    assert len(provider.attempts["r"]) == attempts + 1


@pytest.mark.parametrize("error", [lambda: Temporary("busy", delay=10), lambda: Reconnect("again")])
@in_virtual_time
async def test_requested_delay_or_reconnect_is_no_failure(error):
    provider = Provider(raising(error), give_up_after=2, quarantine_s=3600)
    provider.add("r")
    await until(lambda: len(provider.attempts["r"]) == 3, 100)

    assert not provider.assignment("r").failed


@in_virtual_time
async def test_early_attempt_is_no_failure():
    provider = Provider(responding(500, wait_s=100), give_up_after=2)
    provider.add("r")
    await asyncio.sleep(1)
    provider.handle("r").reconnect()
    await asyncio.sleep(2)

    assert (len(provider.attempts["r"]), provider.state.quarantined) == (2, {})


@in_virtual_time
async def test_next_holder_tries_at_once_and_continues_the_backoff():
    provider = Provider(responding(500), "abc")
    provider.add("r")
    await asyncio.sleep(43)

    nodes = provider.nodes_of("r")
    first, second, third = map(nodes.count, dict.fromkeys(nodes))
    assert first >= 8 and second + third <= 6


@in_virtual_time
async def test_next_holder_of_a_resource_that_was_not_given_up_starts_a_new_backoff():
    provider = Provider(raising(lambda: Reconnect("rejected"), open_s=10), "ab")
    provider.add("r")
    await until(lambda: "r" in provider.state.failing)
    provider.script = responding(500)
    provider.attempts.clear()
    provider.drain(provider.claim("r").node)
    await asyncio.sleep(3)

    assert len(provider.attempts["r"]) >= 5


@pytest.mark.parametrize(
    "script", [responding(401), responding(403), responding(None, denied=True), responding(None, scope=Scope.SESSION)]
)
@in_virtual_time
async def test_revoked_key_causes_few_logins_and_every_node_tries_it(script):
    provider = Provider(script, "abc")
    provider.add("r")
    await asyncio.sleep(60)

    assert len(provider.attempts["r"]) <= 7
    assert set(provider.nodes_of("r")) == set("abc")


async def on_last_node(elsewhere, on_last):
    """Return a provider whose resource has just reached the last of three nodes."""

    async def script(hold):
        is_last = [*dict.fromkeys(provider.nodes_of("r"))].index(hold.node) == 2
        await (on_last if is_last else provider.elsewhere)(hold)

    provider = Provider(script, "abc")
    provider.elsewhere = elsewhere
    provider.add("r")
    await until(lambda: len(set(provider.nodes_of("r"))) == 3, 60)
    return provider


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    ("elsewhere", "on_last", "has_recovered", "is_back"),
    [(500, 403, False, True), (403, 403, True, True), (403, 403, False, False), (500, 404, True, False)],
)
@in_virtual_time
async def test_last_node_starts_another_round_if_the_fault_may_be_its_own(elsewhere, on_last, has_recovered, is_back):
    provider = await on_last_node(responding(elsewhere), responding(on_last))
    await asyncio.sleep(45 if has_recovered else 5)
    provider.elsewhere = working
    if has_recovered:
        provider.handle("r").end_backoff(in_app=False)
    await asyncio.sleep(3 if has_recovered else 40)

    assert provider.is_open("r") == is_back


@pytest.mark.slow
@in_virtual_time
async def test_nodes_that_fail_in_different_ways_do_not_take_turns_forever():
    provider = Provider(lambda hold: responding(403 if hold.node == "a" else 407)(hold), "ab")
    provider.add("r")

    await until(lambda: provider.state.quarantined, 1000)


@pytest.mark.parametrize(
    ("script", "attempts"),
    [(responding(500), 2), (responding(500, wait_s=9), 1), (raising(lambda: Temporary("busy", delay=9)), 1)],
)
@in_virtual_time
async def test_end_of_an_outage_ends_only_the_backoff(script, attempts, monkeypatch):
    monkeypatch.setattr(Backoff, "next_s", lambda self: 30.0)
    provider = Provider(script)
    provider.add("r")
    await asyncio.sleep(1)
    provider.handle("r").end_backoff(in_app=False)
    await asyncio.sleep(5)

    assert len(provider.attempts["r"]) == attempts


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(("open_s", "messages", "has_worked"), [(6, 0, True), (1, 10, True), (1, 1, False)])
@in_virtual_time
async def test_drop_after_a_quarantine_reconnects_at_once_only_after_work(open_s, messages, has_worked):
    provider = Provider(responding(500))
    provider.add("r")
    await until(lambda: provider.state.quarantined)
    provider.script = raising(ConnectionResetError, open_s=open_s, messages=messages)
    await until(lambda: provider.is_open("r"), 70)
    await asyncio.sleep(open_s + 0.5)

    assert (provider.is_open("r"), "r" in provider.state.quarantined) == (has_worked, not has_worked)


@in_virtual_time
async def test_first_reconnect_after_a_quarantine_does_not_rest():
    provider = Provider(responding(500))
    provider.add("r")
    await until(lambda: provider.state.quarantined)
    scripts = [raising(lambda: Reconnect("the token has expired")), working]
    provider.script = lambda hold: scripts.pop(0)(hold)
    await until(lambda: len(scripts) == 1, 70)
    await asyncio.sleep(31)

    assert provider.is_open("r")


@in_virtual_time
async def test_failures_on_earlier_holders_are_added_to_the_backoff_once():
    provider = Provider(responding(500), "ab")
    provider.add("r")
    await until(lambda: len(set(provider.nodes_of("r"))) == 2)
    backoff, tries = provider.handle("r")._retries.backoff, []

    for count in range(len(provider.attempts["r"]), len(provider.attempts["r"]) + 2):
        await until(lambda count=count: len(provider.attempts["r"]) == count, 100)
        await asyncio.sleep(0.02)
        tries.append(backoff.tries)

    assert 1 < tries[0] == tries[1] - 1


@in_virtual_time
async def test_reconnect_waits_for_the_delay_that_its_kind_names():
    provider = Provider(raising(lambda: FailedAttempt("", wait_s=30).attach(Reconnect("the stream has ended"))))
    provider.add("r")
    await asyncio.sleep(20)

    assert len(provider.attempts["r"]) == 1


@pytest.mark.parametrize("is_replaced", [False, True])
@in_virtual_time
async def test_connection_that_is_replaced_again_and_again_backs_off(is_replaced):
    async def script(hold):
        if is_replaced:
            context_of(hold).attempts.replaced()
        raise Reconnect("again")

    provider = Provider(script)
    provider.add("r")
    await asyncio.sleep(5)

    assert len(provider.attempts["r"]) <= 11


@in_virtual_time
async def test_resource_that_must_stay_since_its_first_failure_is_not_given_up():
    """A move would discard the message that it is retrying."""

    async def script(hold):
        hold.retrying("lost")
        await asyncio.sleep(5)
        hold.stays = True
        await asyncio.Event().wait()

    provider = Provider(script, "ab")
    provider.add("r")
    await asyncio.sleep(30)

    assert len(provider.attempts["r"]) == 1


@in_virtual_time
async def test_outage_that_ends_during_an_attempt_ends_the_backoff_after_it(monkeypatch):
    async def script(hold):
        await asyncio.sleep(2)
        raise TimeoutError

    monkeypatch.setattr(Backoff, "next_s", lambda self: 15.0)
    provider = Provider(script)
    provider.add("r")
    await asyncio.sleep(1)

    provider.handle("r").end_backoff(in_app=False)
    await asyncio.sleep(10)

    assert len(provider.attempts["r"]) == 2


@in_virtual_time
async def test_outage_that_ends_during_an_attempt_keeps_the_backoff_if_that_attempt_connects(monkeypatch):
    monkeypatch.setattr(Backoff, "next_s", lambda self: 15.0)
    provider = Provider(raising(ConnectionResetError, open_s=2))
    provider.add("r")
    await asyncio.sleep(1)

    provider.handle("r").end_backoff(in_app=False)
    await asyncio.sleep(5)

    assert len(provider.attempts["r"]) == 1


@in_virtual_time
async def test_outage_that_ends_during_the_last_attempt_causes_no_other_before_the_move():
    async def script(hold):
        await asyncio.sleep(2)
        raise TimeoutError

    provider = Provider(script, "ab", give_up_after=1)
    provider.add("r")
    await asyncio.sleep(1)

    provider.handle("r").end_backoff(in_app=False)
    await asyncio.sleep(2)

    assert sorted(provider.nodes_of("r")) == ["a", "b"]


@in_virtual_time
async def test_two_outages_that_end_together_cause_one_attempt_at_once(monkeypatch):
    monkeypatch.setattr(Backoff, "next_s", lambda self: 15.0)
    provider = Provider(responding(500))
    provider.add("r")
    await asyncio.sleep(0.5)
    handle = provider.handle("r")

    assert handle.end_backoff(in_app=False)
    await asyncio.sleep(0)  # the wait has expired, but its task has not resumed yet
    assert handle.end_backoff(in_app=True)
    await asyncio.sleep(0.1)

    assert len(provider.attempts["r"]) == 2


@in_virtual_time
async def test_resource_that_must_wait_does_not_use_up_a_retry_at_the_end_of_an_outage():
    provider = Provider(responding(500, wait_s=9))
    provider.add("r")
    await asyncio.sleep(1)

    assert not provider.handle("r").end_backoff(in_app=False)


@pytest.mark.parametrize("before", ["it has recovered", "it had to stay"])
@in_virtual_time
async def test_time_until_a_move_starts_over(before):
    async def script(hold):
        hold.stays = before == "it had to stay"
        hold.retrying("lost")
        if before == "it has recovered":
            hold.ready()
        await asyncio.sleep(15)
        hold.stays = False
        hold.retrying("lost again")
        await asyncio.Event().wait()

    provider = Provider(script)
    provider.add("r")

    await asyncio.sleep(34)
    assert given_up(provider) == []
    await asyncio.sleep(2)
    assert len(given_up(provider)) == 1


@in_virtual_time
async def test_last_node_that_starts_another_round_does_not_also_cause_a_quarantine():
    provider = await on_last_node(responding(403), responding(403))
    await asyncio.sleep(45)
    last = provider.claim("r").node
    provider.script = lambda hold: (raising(Elsewhere) if hold.node == last else working)(hold)

    provider.handle("r").end_backoff(in_app=False)
    await asyncio.sleep(3)

    assert provider.is_open("r")


@in_virtual_time
async def test_rejection_after_work_has_the_ordinary_backoff():
    """The login was accepted, so there is no ban to fear."""
    rejection = FailedAttempt("", 401, reached=True)
    provider = Provider(raising(lambda: rejection.attach(Temporary("expired")), open_s=0.1, messages=10))
    provider.add("r")
    await asyncio.sleep(3)

    assert len(provider.attempts["r"]) >= 5


@pytest.mark.parametrize(("is_replaced", "attempts"), [(False, 1), (True, 2)])
@in_virtual_time
async def test_only_the_first_replacement_of_a_connection_skips_the_backoff(is_replaced, attempts, monkeypatch):
    async def script(hold):
        if is_replaced:
            context_of(hold).attempts.replaced()
        raise Reconnect("again")

    monkeypatch.setattr(Backoff, "next_s", lambda self: 15.0)
    provider = Provider(script)
    provider.add("r")
    await asyncio.sleep(2)

    assert len(provider.attempts["r"]) == attempts
