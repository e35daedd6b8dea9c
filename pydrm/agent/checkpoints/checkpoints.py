"""
`Checkpoints`: how far this node's handlers have got, on its way into the log.

A handler may note a new checkpoint with each message. Only the newest counts, so it replaces one that still waits. Each
resource's checkpoint goes into the log at most once in an interval. Those of many resources go together, because an
entry of the log costs much more than one more checkpoint in it; so a handler that can wait tells for how long. When a
handler ends, its unsaved checkpoint goes with the release. When a node dies, the checkpoints that its handlers noted in
the last interval are lost.

Handlers that act at set times raise the node's watermark instead: see `watermark`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

import msgspec

from pydrm.agent.checkpoints.waiters import Waiter, fail, resolve
from pydrm.agent.checkpoints.watermark import RisingWatermark
from pydrm.agent.cluster import Proposer, Retrier, ask
from pydrm.agent.reports.backoff import Backoff
from pydrm.agent.reports.report_queue import fitting
from pydrm.core.commands.handles import Save, SaveCheckpoints
from pydrm.core.state.answers import Answer, Done
from pydrm.core.state.records.assignments import AssignmentKey
from pydrm.core.state.state import State
from pydrm.errors import DrmError
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.checkpoints")

GATHER_S = 0.003

# When this many wait, they are worth an entry of the log.
GATHERED_MIN = 64

_Propose = Callable[[Callable[[], SaveCheckpoints | None]], Awaitable[Answer | None]]


class _Noted(msgspec.Struct):
    """
    A checkpoint that is not saved yet.

    Attributes:
        waiters: Handlers that wait for this checkpoint, or for one that it replaced.
        from_s: When it may be saved at the earliest: one interval after the last one.
        by_s: When it has to be saved at the latest: the handler does not want to wait longer.
    """

    key: AssignmentKey
    value: bytes
    from_s: float
    by_s: float
    waiters: list[Waiter]
    under_way: bool = False


class Checkpoints:
    """
    Args:
        incarnation: Returns this node's incarnation.
        interval_s: The shortest time between two saved checkpoints of one resource.

    Attributes:
        rising: The watermark of this node's incarnation.
    """

    def __init__(
        self,
        node: str,
        incarnation: Callable[[], int],
        proposer: Proposer,
        state: Callable[[], State],
        *,
        clock: Clock,
        backoff: Backoff,
        interval_s: float,
    ) -> None:
        self._node = node
        self._incarnation = incarnation
        self._proposer = proposer
        self._state = state
        self._clock = clock
        self._retrier = Retrier(proposer, clock=clock, backoff=backoff)
        self._interval_s = interval_s
        self.rising = RisingWatermark(node, incarnation, proposer, clock=clock, backoff=backoff)
        self._noted: dict[int, _Noted] = {}
        self._from_s: dict[int, float] = {}
        self._parting: dict[int, bytes] = {}
        self._gathered = 0
        self._wakes_s = float("inf")
        self._woken = asyncio.Event()

    def newest(self, key: AssignmentKey, token: int) -> bytes | None:
        """
        Return the checkpoint that the handle under *token* noted last, or else the one that the state has; or None.
        """
        noted = self._noted.get(token)
        if noted is not None:
            return noted.value
        checkpoint = self._state().checkpoints.get(key)
        return checkpoint.value if checkpoint is not None else None

    def watermark_us(self, key: AssignmentKey) -> int:
        """
        Return until when the holder that saved the last checkpoint may have acted since then.

        In microseconds since the epoch; 0 if it has not acted without a new checkpoint.
        """
        state = self._state()
        checkpoint = state.checkpoints.get(key)
        if checkpoint is None:
            return 0
        # That holder may still exist: this node, before its handler ran again; or with overlap the one before.
        claim = state.holder_under(key, checkpoint.token)
        now = state.watermarks.get((claim.node, claim.incarnation)) if claim is not None else None
        return max(checkpoint.watermark_us, now.until_us if now is not None else 0)

    def raise_watermark(self, until_s: float, patience_s: float) -> Waiter:
        """See `RisingWatermark.raise_to`."""
        return self.rising.raise_to(until_s, patience_s)

    def note(
        self,
        key: AssignmentKey,
        token: int,
        value: bytes,
        patience_s: float = 0.0,
        waiter: Waiter | None = None,
        *,
        parting: bool = False,
    ) -> None:
        """
        Have *value* saved. It replaces a checkpoint of the same token that still waits.

        Args:
            patience_s: How many seconds it may wait for checkpoints of other resources, counted from when it may be
                saved.
            waiter: Resolved when *value* or a newer one is saved; raises `Fenced` if that cannot happen any more.
            parting: Whether the handler notes it while it ends. Then it goes with the release, even if it is saved
                already.
        """
        if parting:
            self._parting[token] = value
        now = self._clock.now()
        waiters = [waiter] if waiter is not None else []
        old = self._noted.get(token)
        if old is not None and not old.under_way:
            old.value, old.by_s = value, min(old.by_s, max(old.from_s, now) + patience_s)
            old.waiters += waiters
            self._wake(old.by_s)
            return
        from_s = self._from_s.get(token, 0.0)
        self._noted[token] = noted = _Noted(key, value, from_s, max(from_s, now) + patience_s, waiters)
        self._gathered += from_s <= now
        self._wake(0.0 if self._gathered >= GATHERED_MIN else noted.by_s)

    def unsaved(self, token: int) -> tuple[bytes, bool]:
        """
        Return the checkpoint to send with the release of *token*, and whether it is final.

        A checkpoint is final if the handler noted it while it ended. Otherwise it is the one that is not saved yet, or
        b"".
        """
        parting = self._parting.get(token)
        if parting is not None:
            return parting, True
        noted = self._noted.get(token)
        return (noted.value if noted is not None else b""), False

    def forget(self, token: int) -> None:
        """Drop the handle under *token*: a checkpoint that is not saved by now never will be."""
        self._from_s.pop(token, None)
        self._parting.pop(token, None)
        noted = self._noted.pop(token, None)
        if noted is not None:
            self._fail(token, noted)

    async def run(self) -> None:
        """Save checkpoints until cancelled, or until the node can propose nothing any more."""
        while True:
            await self._gather()
            try:
                await self._save(self._retrier.propose, self._clock.now)
            except DrmError:
                return

    async def flush(self) -> None:
        """Try once to save all checkpoints now. Those that cannot be saved are lost, and that is logged."""
        while self._noted:
            try:
                await self._save(self._propose_once, lambda: float("inf"))
            except DrmError as error:
                logger.warning("%d checkpoints are lost: %s", len(self._noted), error, extra=event("checkpoint.lost"))
                return

    def clear(self) -> None:
        """Drop everything: it belongs to an incarnation that is over."""
        for token in [*self._noted]:
            self.forget(token)
        self._from_s.clear()
        self._parting.clear()
        self.rising.clear()

    async def _gather(self) -> None:
        """Return when a checkpoint has to be saved, or enough of them wait."""
        while self._gathered < GATHERED_MIN:
            self._woken.clear()
            self._wakes_s = min((noted.by_s for noted in self._noted.values()), default=float("inf"))
            wait_s = self._wakes_s - self._clock.now()
            if wait_s <= 0:
                break
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s if self._noted else None):
                    await self._woken.wait()
        await self._clock.sleep(GATHER_S)
        self._gathered = 0

    def _wake(self, by_s: float) -> None:
        if by_s < self._wakes_s:
            self._woken.set()

    async def _save(self, propose: _Propose, now: Callable[[], float]) -> None:
        """Save the checkpoints that may be saved at *now*, as many as fit into one command."""
        batch: dict[int, _Noted] = {}

        def make() -> SaveCheckpoints | None:
            nonlocal batch
            self._not_saved(batch)
            due = ((token, noted) for token, noted in self._noted.items() if noted.from_s <= now())
            saves = tuple(fitting(Save(*noted.key, token, noted.value) for token, noted in due))
            batch = {save.token: self._noted[save.token] for save in saves}
            for noted in batch.values():
                noted.under_way = True
            return SaveCheckpoints(self._node, self._incarnation(), saves) if saves else None

        try:
            answer = await propose(make)
        except BaseException:
            # Also if this call is cancelled: otherwise the batch would stay marked as under way, and never be saved.
            self._not_saved(batch)
            raise
        if answer is not None:
            resolve(self._settle(batch, answer))

    async def _propose_once(self, make: Callable[[], SaveCheckpoints | None]) -> Answer | None:
        command = make()
        return await ask(self._proposer, command) if command is not None else None

    def _settle(self, batch: dict[int, _Noted], answer: Answer) -> list[Waiter]:
        """Drop checkpoints that are saved or refused; return the waiters of those that are saved."""
        saved: list[Waiter] = []
        refused = answer.missing if isinstance(answer, Done) else [str(token) for token in batch]
        from_s = self._clock.now() + self._interval_s
        for token, noted in batch.items():
            newest = self._noted.get(token)
            if newest is noted:
                del self._noted[token]
            if str(token) in refused:
                self._fail(token, noted)
                continue
            if newest is not None:
                newest.from_s = self._from_s[token] = from_s
                newest.by_s = max(newest.by_s, from_s)
            saved += noted.waiters
        return saved

    def _not_saved(self, batch: dict[int, _Noted]) -> None:
        """Have *batch* saved again: it is unknown whether it was. A newer checkpoint takes over the waiters."""
        for token, noted in batch.items():
            noted.under_way = False
            newest = self._noted.get(token)
            if newest is None:
                self._fail(token, noted)
            elif newest is not noted:
                newest.waiters += noted.waiters

    def _fail(self, token: int, noted: _Noted) -> None:
        fail(noted.waiters, f"resource {noted.key[0]!r} is no longer held under token {token}")
