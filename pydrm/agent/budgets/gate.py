"""`Gate`: lets one handle connect and request within the budget of its group, and learns how it fares."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from pydrm.core.state.records.assignments import AssignmentKey

if TYPE_CHECKING:
    from pydrm.agent.budgets.limiter import Limiter


# A handle whose next try is no further away keeps its permit.
PERMIT_KEPT_S = 1.0


class Gate(msgspec.Struct, eq=False):
    """
    One handle's access to the budget of its group.

    Attributes:
        group: The group; "" for none.
        priority: Of the handles that wait on this node, the one with the highest priority goes first.
        held_back_as: The name under which the third party is held back; that of the group if the kind knows no other.
        own_group: The group that the resource itself names, which is held back too; "" if it names none.
        works: Whether the resource is open.
        answers: Whether the third party certainly works while the resource is open.
        pause_s: The least time before the next try, if the third party has lost many connections at once.
        refused: Whether the third party has said "not now" to this resource since it was last open.
        refusals: How often the third party has refused in a row without naming a time, while others were open.
        inside: Whether the handle may have a connection open.
        gives_back: Whether the handle waits too long for its next try to keep its permit.
        overlaps: Whether the handle may connect while the former holder is still connected.
        former: Done when the former holder has closed the resource; None if there is none that has to.
    """

    _limiter: Limiter
    key: AssignmentKey
    token: int
    group: str
    priority: int
    held_back_as: str
    own_group: str = ""
    works: bool = False
    answers: bool = False
    pause_s: float = 0.0
    refused: bool = False
    refusals: int = 0
    inside: bool = False
    gives_back: bool = False
    overlaps: bool = False
    former: asyncio.Future[None] | None = None

    def follow(self, *, overlaps: bool) -> None:
        """Wait for the former holder too. Call `is_holder` when that has closed the resource."""
        self.overlaps = overlaps
        self.former = asyncio.get_running_loop().create_future()

    def is_holder(self) -> None:
        if self.former is not None and not self.former.done():
            self.former.set_result(None)
        self.former = None

    async def enter(self, on_wait: Callable[[str], None], *, on_ready: Callable[[], None]) -> None:
        """
        Return when the handle may connect.

        Args:
            on_wait: Called with a text for people if that takes long.
            on_ready: Called when only the former holder is in the way.
        """
        self.gives_back = False
        await self._limiter.enter(self, on_wait, on_ready)
        self.inside = True
        self._limiter.permits.count_if_open(self)

    def answered(self) -> None:
        """Note that the third party certainly works, before the resource is reported as open."""
        self.answers = True

    def lost(self) -> None:
        """Note that the connection was open, and that this node has not closed it."""
        self.pause_s = self._limiter.lost(self)

    def leave(self, delay: float | None) -> float | None:
        """
        Note that the handle has nothing open, and would try again in *delay* seconds; None: never.

        Return after how many seconds it may.
        """
        if delay is not None:
            delay, self.pause_s = max(delay, self.pause_s), 0.0
            if self.held_back_as:
                self._limiter.reconnects.note(self.held_back_as)
        self.inside = False
        self.gives_back = delay is None or delay > PERMIT_KEPT_S
        self._limiter.left(self)
        return delay

    def works_again(self) -> asyncio.Future[None] | None:
        """
        Return a future for the handle, which has failed. It is done when the third party works again.

        Return None if other resources at the third party work now: then the fault is the resource's own.
        """
        return self._limiter.works_again(self)

    @property
    def limits(self) -> bool:
        return self._limiter.limits(self.group) or self._limiter.held_back(self.held_back_as)

    async def may_request(self) -> None:
        await self._limiter.may_request(self)

    @property
    def held_back(self) -> bool:
        return self._limiter.held_back(self.group) or self._limiter.held_back(self.held_back_as)

    def hold_back(self, seconds: float | None, reason: str, *, spares_others: bool = False) -> float:
        """
        Hold the third party back for *seconds* on all nodes; return after how many seconds to try again.

        Args:
            seconds: None: the third party named no time. Then the time doubles with each refusal.
            spares_others: With None, hold back only this resource if another one is open at the same third party.
        """
        return self._limiter.hold_back(self, seconds, reason, spares_others=spares_others)

    def note(self, *, works: bool) -> None:
        """Note whether the resource is open."""
        if works != self.works:
            self.works = works
            self._limiter.count_working(self)
        if works:
            self.refused, self.refusals = False, 0
        else:
            self.answers = False
