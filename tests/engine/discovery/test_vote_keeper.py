"""How the leader sees a voter that has exited. tests/simulation covers the rest."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from pydrm.core.state.records.nodes import NodeState
from pydrm.engine.discovery.vote_keeper import VoteKeeper
from pydrm.engine.discovery.votes import RETURN_S, Demote, Peer, Release, Step, next_step


@pytest.mark.parametrize(("now", "step"), [(0.0, Release("c")), (RETURN_S - 1, Release("c")), (RETURN_S, Demote("c"))])
def test_stopped_voter_keeps_its_vote_for_a_limited_time_after_an_exit_notice(now: float, step: Step):
    node = SimpleNamespace(state=NodeState.LEFT, is_alive=False, incarnation=3, ttl_ms=3000)
    state = SimpleNamespace(nodes={"c": node}, capabilities=MagicMock(zones={}))
    keeper = VoteKeeper("a", state, SimpleNamespace(voters=dict.fromkeys("abc")), None, None)
    keeper.linked(SimpleNamespace(node="c", stopping=True, may_return=True))
    keeper._last_contact_at["c"] = 0.0

    keeper.exited("c")
    exited = keeper._peer("c", {}, votes=True, log_end=10, now=now)

    assert exited.is_dead
    assert next_step([Peer("a", votes=True), Peer("b", votes=True), exited], "a", 3) == step
