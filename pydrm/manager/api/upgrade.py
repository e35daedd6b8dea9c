"""`finish_upgrade`: has the newest protocol come into force now; `agent.leader.upgrade` does it after a day."""

from __future__ import annotations

from pydrm.agent.reports.refusal import error_of
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL, raisable
from pydrm.core.decide.settings import decide_raise_protocol
from pydrm.core.state.answers import Answer, Reason, Refused
from pydrm.core.state.state import State
from pydrm.manager.lifecycle.node import RunningNode


async def finish_upgrade(node: RunningNode, timeout_s: float) -> int:
    """As `ResourceManager.finish_upgrade`."""
    found: Answer | int = await node.engine.read(_next)
    if isinstance(found, int):
        found = await node.engine.propose(RaiseProtocol(found), timeout=timeout_s)
    # Stale: it is in force already.
    if isinstance(found, Refused) and found.reason is not Reason.STALE:
        raise error_of(found)
    settings = node.engine.state.settings
    assert settings is not None
    return settings.protocol


def _next(state: State) -> int | Refused:
    """The protocol to raise to; or the refusal, which need not go through the log."""
    to = raisable(state) or PROTOCOL
    answer = decide_raise_protocol(state, RaiseProtocol(to)).answer
    return answer if isinstance(answer, Refused) else to
