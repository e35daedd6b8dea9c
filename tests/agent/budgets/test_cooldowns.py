"""What resets the doubling of a cooldown without a duration."""

import asyncio

import pytest

from pydrm.agent.handles.interface.hold import context_of
from pydrm.errors import Temporary
from tests.agent.budgets.build import Clock, limiter
from tests.agent.scripted import API, Provider, in_virtual_time

pytestmark = pytest.mark.pure


@pytest.mark.parametrize("is_alone", [False, True])
@pytest.mark.parametrize("is_later", [False, True])
def test_only_a_request_begun_after_the_cooldown_resets_it(is_later, is_alone):
    subject = limiter(clock := Clock())
    gate, other = (subject.gate((id, 0), token, API, None) for token, id in enumerate("xy"))
    other.record(is_open=True)
    for _ in range(3):
        began = clock.time
        clock.time += max(gate.start_cooldown(None, "503", spares_others=is_alone) for _ in range(16)) + 0.3
        gate.worked(clock.time if is_later else began)

    assert clock.time - began == pytest.approx(2.5 if is_later else 9, rel=0.2)


def test_work_does_not_shorten_a_named_duration():
    gate = limiter(clock := Clock()).gate(("r", 0), 1, API, None)
    gate.start_cooldown(30, "429")
    clock.time += 29.9
    gate.worked(clock.time)

    assert gate.in_cooldown


@pytest.mark.parametrize(("messages", "attempts"), [(0, 4), (1, 4), (10, 9)])
@in_virtual_time
async def test_only_a_connection_with_more_than_a_greeting_resets_it(messages, attempts, caplog):
    async def limited(hold):
        hold.ready()
        hold.note_message(messages)
        await asyncio.sleep(1)
        raise Temporary("try again later", delay=context_of(hold).budget.back_off("try again later"))

    provider = Provider(limited)
    provider.add("r")
    await asyncio.sleep(29)

    assert len(provider.attempts["r"]) == attempts
    assert [record.event_name for record in caplog.records].count("third_party.held_back") == 1
