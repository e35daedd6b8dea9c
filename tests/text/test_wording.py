"""`reworded` fits the texts that `core` really stores. `tests/handlers/webhook` tests where they are shown."""

from importlib.resources import files

import pytest

from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.core.decide.event_store import UNKNOWN, EventStoreDraft
from pydrm.core.state.records import events
from pydrm.core.state.state import State
from pydrm.text.wording import DETAILS_HIDDEN, UNKNOWN_CAUSE, UNKNOWN_RESULT, as_stored, reworded


@pytest.mark.parametrize(
    ("limit", "value", "expected"),
    [
        ("PAYLOADS_BYTES_MAX", 1000, "the payloads would exceed 1,000 bytes"),
        ("EVENTS_MAX", 0, "0 events are waiting for delivery"),
        ("DELIVERIES_MAX", 1000, "1,000 deliveries are waiting"),
    ],
)
def test_each_limit_of_the_event_store_is_reworded(limit: str, value: int, expected: str, monkeypatch):
    monkeypatch.setattr(events, limit, value)

    rejection = EventStoreDraft(State()).free_space(payload_bytes=2000, deliveries=2000)

    assert reworded(rejection) == f"the event store is full: {expected}"


def test_unknown_result_is_reworded_and_stored_as_before():
    assert reworded(f"failing for 9 s, {UNKNOWN}: timed out") == f"failing for 9 s, {UNKNOWN_RESULT}: timed out"
    assert as_stored(f"{UNKNOWN_RESULT}: timed out") == f"{UNKNOWN}: timed out"


def test_other_text_is_unchanged():
    text = "HTTP 507: the ledger is full: it holds 3 events"

    assert reworded(text) == as_stored(text) == text


def test_admin_page_recognizes_the_texts_that_nodes_send() -> None:
    script = files("pydrm.admin.page").joinpath("format.js").read_text("utf-8")

    assert FailedAttempt("").summary == UNKNOWN_CAUSE
    assert f'const UNKNOWN_CAUSE = "{UNKNOWN_CAUSE}";' in script
    assert f'const DETAILS_HIDDEN = "{DETAILS_HIDDEN}";' in script
