"""The table of `Replay`, and that its docstring says what the code does."""

import re

import pytest

from pydrm.agent.handles.work import replay
from pydrm.agent.handles.work.replay import Replay, replay_of_connection, replay_of_handler


def test_docstring_has_each_row():
    rows = re.findall(r"^    ([A-Z_]+) .*?  ((?:(?:yes|no) *){4})$", replay.__doc__, re.MULTILINE)

    documented = {name: tuple(word == "yes" for word in words.split()) for name, words in rows}

    assert documented == {row.name: row.value for row in Replay}


@pytest.mark.parametrize(
    ("facts", "row"),
    [
        (set(), Replay.LIVE),
        ({"expects_position"}, Replay.NOT_YET),
        ({"expects_position", "drops_oldest"}, Replay.LIVE),
        ({"can_resume"}, Replay.PERHAPS),
        ({"can_resume", "is_certain"}, Replay.CERTAIN),
        ({"can_resume", "drops_oldest"}, Replay.PERHAPS_SKIPS),
        ({"can_resume", "is_certain", "drops_oldest"}, Replay.SKIPS),
    ],
)
def test_row_of_a_connection(facts, row):
    names = ("can_resume", "is_certain", "expects_position", "drops_oldest")

    assert replay_of_connection(**{name: name in facts for name in names}) is row


def test_publish_waits_for_a_broker_that_redelivers():
    assert replay_of_handler(is_redelivered=True, has_position=False, expects_position=False).paces_publish
