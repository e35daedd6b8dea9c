"""
`UpgradeWait`: raises the protocol once all nodes have been able to apply the newer one for a day. Sans I/O.

Until then a node can go back to its former version, so a bad deploy can be undone.

An older node must not meet anything new, so the state cannot say since when the day runs. Each node counts for itself,
in `Counted`, which `manager.api.upgrade` keeps in its data directory. A node that was restarted counts on. So does one
that
was cut off. It can do that because the state shows who has joined meanwhile, and with which version: see `seen_since`.

    Rule 1.  Time counts only while this node knows the newest state, and every node can apply the protocol.
    Rule 2.  The count begins anew when a node that is too old is there, or may have been there unseen.
    Rule 3.  Before it has counted anything, a node takes all joins since the first one for counted. So where no older
             version ever ran, the day is over at once: a new cluster begins with the newest protocol of its founders.
    Rule 4.  The first voter whose day is over proposes to raise the protocol, whether it leads or not.
"""

from __future__ import annotations

import math

import msgspec
from msgspec.structs import replace

from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide import protocol
from pydrm.core.decide.protocol import raisable, seen_since
from pydrm.core.decide.settings import decide_raise_protocol
from pydrm.core.state.answers import Refused
from pydrm.core.state.state import State
from pydrm.engine import RaftStatus
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.agent.leading")

WAIT_S = 24 * 3600.0

_LOOK_AGAIN_S = 1.0
_LOOK_SOON_S = 0.1
_PROPOSE_AGAIN_S = 0.5
_UP_TO_DATE_S = 1.0

# While nodes start, one reason follows the other, and each ends without help from an operator.
_LASTS_S = 5.0


class Counted(msgspec.Struct, frozen=True):
    """
    How long all nodes have been able to apply a protocol, as far as one node knows.

    Attributes:
        protocol: 0: any.
        next_incarnation: `State.next_incarnation` at the end of that time.
    """

    protocol: int = 0
    seconds: float = WAIT_S
    next_incarnation: int = 1


class UpgradeWait:
    """
    Belongs to the engine's thread; the attributes may be read from any.

    Attributes:
        counted: To be kept, and given back as the first one after a restart.
        waits_for: Why the newest protocol of this version is not in force, for people; "" if it is.
    """

    def __init__(self, node: str) -> None:
        self.counted = Counted()
        self.waits_for = ""
        self._node = node
        self._look_at = float("-inf")
        self._counts_since: float | None = None
        self._proposed_at = float("-inf")
        self._in_force = 0
        self._reason = ""
        self._reason_since = 0.0
        self._is_told = True

    @property
    def is_over(self) -> bool:
        """Whether nothing is waited for but the next join of a node, or the next entry of the log."""
        return self.counted.seconds >= WAIT_S

    def due(self, now: float, status: RaftStatus, state: State) -> RaiseProtocol | None:
        """Count the time up to *now*; return the command to propose, if there is one."""
        settings = state.settings
        # A join is looked at at once. So the first resources of a new cluster come after its newest protocol.
        has_joined = state.next_incarnation != self.counted.next_incarnation
        if settings is None or (now < self._look_at and not has_joined):
            return None
        if settings.protocol > self._in_force:
            if self._in_force:
                _log.info(
                    "protocol %d is in force", settings.protocol, extra=event("protocol.in_force", node=self._node)
                )
            self._in_force = settings.protocol
        if settings.protocol >= protocol.PROTOCOL:
            self.waits_for = ""
            return None
        self._look_at = now + (_LOOK_SOON_S if self.is_over else _LOOK_AGAIN_S)
        if now - status.up_to_date_at > _UP_TO_DATE_S:
            self._counts_since = None
            return None
        to = raisable(state)
        self._count(now, state, to)
        self._tell(state, to, now, leads=status.leads_since is not None)
        if to is None or not self.is_over or settings.voter(self._node) is None:
            return None
        if now - self._proposed_at < _PROPOSE_AGAIN_S:
            return None
        self._proposed_at = now
        return RaiseProtocol(to)

    def _count(self, now: float, state: State, to: int | None) -> None:
        assert state.settings is not None
        since, self._counts_since = self._counts_since, now if to is not None else None
        counted = self.counted
        is_other = to is not None and counted.protocol not in (0, to)
        if is_other or not seen_since(state, counted.next_incarnation, to or state.settings.protocol + 1):
            counted = replace(counted, seconds=0.0)
        elif since is not None and to is not None:
            counted = replace(counted, seconds=min(counted.seconds + now - since, WAIT_S))
        self.counted = replace(counted, protocol=to or counted.protocol, next_incarnation=state.next_incarnation)

    def _tell(self, state: State, to: int | None, now: float, *, leads: bool) -> None:
        """Set `waits_for`; the leader logs each reason that lasts."""
        left_s = WAIT_S - self.counted.seconds
        if to is not None and left_s > 0:
            reason = "all nodes must have been able to apply it for a day"
            self.waits_for = f"{reason}, which is over in {_in_words(left_s)}; to have it now: pydrm upgrade finish"
        else:
            answer = decide_raise_protocol(state, RaiseProtocol(protocol.PROTOCOL)).answer
            self.waits_for = reason = answer.detail if isinstance(answer, Refused) else ""
        if not leads or reason != self._reason:
            self._reason, self._reason_since, self._is_told = reason, now, not reason
        if leads and not self._is_told and now - self._reason_since >= _LASTS_S:
            self._is_told = True
            _log.info(
                "protocol %d waits: %s",
                protocol.PROTOCOL,
                self.waits_for,
                extra=event("protocol.waits", node=self._node),
            )


def _in_words(seconds: float) -> str:
    minutes = math.ceil(seconds / 60)
    return f"{minutes} min" if minutes < 120 else f"{math.ceil(minutes / 60)} h"
