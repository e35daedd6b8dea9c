"""The answers of `Progress`."""

import pytest

from tests.agent.handles.handlers import opened


@pytest.mark.parametrize(
    ("open_s", "messages", "proven"),
    [
        (4.9, 0, ""),
        (4.9, 3, "silence handler"),
        (0, 4, "attempt session silence handler"),
        (44, 0, "attempt"),
        (60, 0, "attempt session handler callback"),
        (120, 0, "attempt session silence handler callback"),
    ],
)
def test_what_a_connection_proves(open_s, messages, proven):
    assert opened(open_s, messages).scopes == proven.split()


@pytest.mark.parametrize(
    ("open_s", "messages", "answers"),
    [(4.9, 3, (False, False, False)), (0, 4, (False, True, True)), (5, 0, (True, False, True)), (45, 0, (True,) * 3)],
)
def test_connection_works_by_time_or_by_messages(open_s, messages, answers):
    progress = opened(open_s, messages)

    assert (progress.is_stable, progress.is_established, progress.has_worked) == answers


def test_closed_connection_stays_stable_until_the_next_run():
    progress = opened(60, 10)

    progress.closed()
    assert (progress.is_stable, progress.is_established, progress.open_since) == (True, False, None)

    progress.run_begins()
    assert not progress.has_worked


def test_poll_has_worked_only_after_a_response():
    progress = opened(0, 0, has_connection=False)

    progress.assume_open()
    assert (progress.has_worked, progress.confirmed_since) == (False, None)

    progress.responded()
    assert (progress.has_worked, progress.confirmed_since, progress.scopes) == (True, 0.0, [])
