"""Decisions are the same whichever characters a node's Python knows."""

import pytest

from pydrm.core.commands.event_store import Publish
from pydrm.core.state.responses import Done
from tests.core.build import cluster


@pytest.mark.parametrize("character", ["\U0001fa77", "\U0001fae9", "\U00050000"], ids=["15", "16", "future"])
def test_topic_that_a_newer_python_has_proposed_is_accepted(character: str):
    outcome = cluster("a").apply(Publish("event", f"reaction.{character}", b"", "text/plain"))

    assert isinstance(outcome.response, Done)
