"""Which updates a bot confirms early, which it reports as lost, and which the next holder skips."""

import pytest

from pydrm.integrations._telegram_record import (
    STRAGGLER_AFTER_S,
    STRAGGLER_AFTER_UPDATES,
    SUSPECT_ATTEMPTS,
    Stage,
    UpdateRecord,
)


def record_of(*, running=(), handled=()):
    """Return a record whose updates all started at time 0."""
    record = UpdateRecord(bot_id=1)
    for id in sorted([*running, *handled]):
        record.started(id, now=0)
        record.passed(id)
    for id in handled:
        record.finished(id)
    return record


def test_running_update_is_lost_once_a_poll_has_passed_it_even_without_a_response():
    record = record_of(running=[1, 3], handled=[2])

    record.requested(offset=3)

    assert record.end() == {1}


def test_running_update_is_lost_once_telegram_no_longer_repeats_it():
    record = record_of(running=[1, 3], handled=[2])

    record.received(first_id=3)

    assert record.end() == {1}


def test_confirmed_ids_are_forgotten_because_telegram_may_use_them_again():
    record = record_of(handled=[1, 2, 3])

    record.received(first_id=3)

    assert [record.stage_of(id) for id in (1, 2, 3)] == [Stage.WAITING, Stage.WAITING, Stage.HANDLED]
    assert record.checkpoint()["handled"] == [3]


@pytest.mark.parametrize(
    ("now", "is_closing", "stragglers"),
    [(STRAGGLER_AFTER_S, False, {1}), (STRAGGLER_AFTER_S - 1, False, set()), (STRAGGLER_AFTER_S, True, set())],
    ids=["slow", "not_slow_yet", "about_to_be_cancelled"],
)
def test_overtaken_update_is_confirmed_early_only_if_it_is_slow_and_the_bot_stays(now, is_closing, stragglers):
    record = record_of(running=[1], handled=range(2, 2 + STRAGGLER_AFTER_UPDATES))
    if is_closing:
        record.begin_close(now)

    assert record.stragglers(now) == stragglers


def test_update_that_is_handled_in_its_solo_run_is_no_longer_a_suspect():
    record = UpdateRecord(bot_id=1)
    record.resume(handled=[], attempts=[[1, SUSPECT_ATTEMPTS]])
    solo = record.solo_of(1)
    record.begin_solo(1, solo, beside_slow_listener=False)
    record.started(1, now=0)
    record.finished(1)

    record.end_solo(1, solo)

    assert record.checkpoint() == {"telegram_bot": 1, "handled": [1]}
