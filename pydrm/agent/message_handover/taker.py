"""`MessageTaker`: takes the messages that an earlier holder has left, which must precede every call of a callback."""

import asyncio
from collections.abc import Callable, Sequence

from pydrm.agent.local_node import LocalNode
from pydrm.core.commands.handles import TakeMessages
from pydrm.core.decide.message_handover import handover_rejection, is_expired
from pydrm.core.state.records.message_chunks import MessageChunk, PackedMessages
from pydrm.core.state.responses import Done
from pydrm.errors import DrmError
from pydrm.system.log import event, get_logger
from pydrm.system.tasks import create_lazy_task
from pydrm.text.plural import counted

logger = get_logger(__name__)

_TIMEOUT_S = 5.0
_RETRY_S = 0.25


class MessageTaker:
    """
    It works in a task of its own, because a command takes effect even if the handler is cancelled meanwhile.

    Args:
        on_taken: Called with the messages once their deletion is committed.
        on_loss: Called with the number of messages that may have been deleted in vain, and why.
    """

    def __init__(
        self,
        node: LocalNode,
        resource: str,
        token: int,
        on_taken: Callable[[Sequence[PackedMessages]], None],
        on_loss: Callable[[int, str], None],
    ) -> None:
        self._node = node
        self._resource = resource
        self._token = token
        self._on_taken = on_taken
        self._on_loss = on_loss
        self._fields = {"node": node.name, "resource": resource, "token": token}
        self._chunks: list[MessageChunk] = node.cluster.state.message_chunks.of(resource)
        # Whether a command has had no response, and so may have deleted them.
        self._is_uncertain = False
        self._task = create_lazy_task(self._take(), name=f"pydrm {resource} handover")

    async def wait(self, timeout_s: float | None = None) -> None:
        """Wait until the messages are taken or gone, or for *timeout_s*."""
        if not self._task.done():
            await asyncio.wait({self._task}, timeout=timeout_s)
        if self._task.done() and not self._task.cancelled():
            self._task.result()

    def close(self) -> None:
        """Stop trying, because the hold is ending. Idempotent."""
        self._task.cancel()
        chunks, self._chunks = self._chunks, []
        if chunks and self._is_uncertain:
            self._on_loss(_count(chunks), "the resource was closed while it was taking them over")

    @property
    def is_closed(self) -> bool:
        """Whether `close` came first. The messages may then still wait for another holder."""
        return bool(self._task.cancelling())

    async def _take(self) -> None:
        is_taken = await self._delete()
        chunks, self._chunks = self._chunks, []
        if is_taken:
            messages = counted(_count(chunks), "waiting message")
            extra = event("message.taken_over", self._fields)
            logger.info("took over %s from %s", messages, chunks[0].node, extra=extra)
            self._on_taken([chunk.messages for chunk in chunks])

    async def _delete(self) -> bool:
        """Retry until the messages are out of the table. Return False if the cluster has dropped them instead."""
        node, has_warned = self._node, False
        while True:
            may_have_taken, self._is_uncertain = self._is_uncertain, True
            now_ms = round(node.clock.wall() * 1000)
            try:
                command = TakeMessages(self._resource, self._token, now_ms)
                response = await node.cluster.propose(command, timeout=_TIMEOUT_S)
            except DrmError as error:
                problem = str(error)
            else:
                if isinstance(response, Done):
                    break
                problem, self._is_uncertain = response.detail, may_have_taken
            if not has_warned:
                has_warned = True
                self._warn(f"not opening until the previous holder's messages are taken over: {problem}")
            await node.clock.sleep(_RETRY_S)

        if has_warned:
            self._warn("no longer waiting for the previous holder's messages")
        if response.removed or not may_have_taken:
            return response.removed > 0
        # They were gone, so either an earlier command has taken them, or they were dropped for one of these reasons.
        is_stale = handover_rejection(node.cluster.state, self._resource, self._token) is not None
        if is_stale or is_expired(self._chunks[0], now_ms):
            self._on_loss(_count(self._chunks), "they have expired, or the resource has changed")
            return False
        return True

    def _warn(self, text: str) -> None:
        logger.warning("%s", text, extra=event("message.takeover_delayed", self._fields))


def _count(chunks: Sequence[MessageChunk]) -> int:
    return sum(chunk.messages.count for chunk in chunks)
