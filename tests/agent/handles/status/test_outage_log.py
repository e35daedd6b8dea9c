"""What a long outage adds to the logs."""

import asyncio
import logging

import pytest

from pydrm.agent.handles.status.outage_log import NAMED_MAX
from pydrm.agent.move_log import MoveLog
from pydrm.core.state.records.failures import Failing, Fault
from pydrm.errors import Temporary
from tests.agent.scripted import Provider, in_virtual_time, raising, responding, working
from tests.core.build import numbered

pytestmark = pytest.mark.pure


def take(caplog):
    events = [record.event_name for record in caplog.records]
    caplog.clear()
    return events


@pytest.mark.slow
@in_virtual_time
async def test_outage_is_logged_when_it_begins_changes_and_ends(caplog):
    caplog.set_level(logging.INFO, "pydrm")
    provider = Provider(responding(500), give_up_after=2)
    provider.add(*numbered(NAMED_MAX + 2))
    await asyncio.sleep(90)
    assert take(caplog) == ["resource.retrying"] * NAMED_MAX + ["outage.continues"]

    await asyncio.sleep(600)
    assert take(caplog) == ["outage.continues"]

    provider.script = responding(502)
    await asyncio.sleep(120)
    assert take(caplog) == ["resource.retrying"] * NAMED_MAX + ["outage.continues"]

    provider.script = working
    await asyncio.sleep(90)
    assert caplog.records[0].levelname == "WARNING"
    assert take(caplog) == ["outage.ended"]


@in_virtual_time
async def test_different_exception_during_an_outage_is_logged_as_an_error(caplog):
    provider = Provider(raising(KeyError))
    provider.add("r")
    await asyncio.sleep(100)
    provider.script = raising(ValueError)
    await asyncio.sleep(100)

    assert [record.exc_info[0] for record in caplog.records if record.levelname == "ERROR"] == [KeyError, ValueError]


def test_quarantine_is_logged_once_per_outage(caplog):
    caplog.set_level(logging.INFO, "pydrm")
    log = MoveLog("a")
    for token, since_ms in enumerate([1, 1, 1, 2]):
        log.quarantined("r", token, "HTTP 500", Failing("r", since_ms, Fault()))
        log.tell(0, at_once=True)

    assert [record.token for record in caplog.records] == [0, 3]


@in_virtual_time
async def test_end_of_a_brief_outage_is_no_warning(caplog):
    caplog.set_level(logging.INFO, "pydrm")
    provider = Provider(responding(500))
    provider.add("r")
    await asyncio.sleep(3)
    provider.script = working
    await asyncio.sleep(90)

    assert [one.levelname for one in caplog.records if one.event_name.startswith("outage.")] == ["INFO"]


@pytest.mark.slow
@in_virtual_time
async def test_count_omits_the_attempts_if_there_were_none(caplog):
    provider = Provider(raising(lambda: Temporary("closed for the day", delay=86_400)))
    provider.add("r")
    await asyncio.sleep(700)

    counts = [one.getMessage() for one in caplog.records if one.event_name == "outage.continues"]
    assert ["failed attempt" in text for text in counts] == [True, False]
