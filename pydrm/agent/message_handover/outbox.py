"""`Outbox`: commits the waiting messages of a hold that is closing, oldest first, until its time is up."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf

from pydrm.agent.local_node import LocalNode
from pydrm.agent.message_handover.packing import WaitingMessage, pack_oldest
from pydrm.core.commands.handles import HandOverMessages
from pydrm.core.decide.message_handover import handover_rejection
from pydrm.core.state.records.message_chunks import PackedMessages
from pydrm.core.state.responses import Rejected
from pydrm.errors import DrmError
from pydrm.system.log import event, get_logger
from pydrm.system.tasks import create_lazy_task
from pydrm.text.plural import counted

logger = get_logger(__name__)

# With one more chunk, a command still fits into a Raft log entry.
_COMMAND_BYTES = 96 * 1024
_COMMAND_CHUNKS = 8

# The timeout of a command until `close` sets a deadline.
_TIMEOUT_S = 5.0

_TOO_SLOW = "the cluster did not store them in time"


class Outbox:
    """
    Call `put` any number of times, and then `close`, before the release is proposed.

    Args:
        on_loss: Called with the number of messages that were given up, and why.
    """

    def __init__(self, node: LocalNode, resource: str, token: int, on_loss: Callable[[int, str], None]) -> None:
        self._node = node
        self._resource = resource
        self._token = token
        self._on_loss = on_loss
        self._unsent: deque[WaitingMessage] = deque()
        self._task: asyncio.Task[None] | None = None
        self._deadline = inf
        # How many messages are in the command that has no response yet, and how many the cluster has stored.
        self._in_flight = 0
        self._stored = 0
        # How many are stored or cannot be packed, and an event for each command.
        self._settled = 0
        self._progress = asyncio.Event()
        # Why nothing more is sent. A command that has timed out may still take effect, even after a later one.
        self._failure = ""

    def put(self, messages: Iterable[WaitingMessage]) -> None:
        """Begin to send *messages*, behind the earlier ones."""
        self._unsent += messages
        is_sending = self._task is not None and not self._task.done()
        if self._unsent and not (is_sending or self._failure):
            self._task = create_lazy_task(self._send(), name=f"pydrm {self._resource} handover")

    async def flush(self, timeout_s: float) -> None:
        """Wait until the messages that were put so far are stored or given up, or for *timeout_s*."""
        wanted = self._settled + self._in_flight + len(self._unsent)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._settled < wanted and not self._failure:
                    self._progress.clear()
                    await self._progress.wait()

    async def close(self, timeout_s: float) -> None:
        """Wait until all messages are stored. Give up those that remain after *timeout_s* or a cancellation."""
        self._deadline = self._node.clock.now() + timeout_s
        try:
            if self._task is not None:
                await asyncio.wait({self._task}, timeout=timeout_s)
        finally:
            if self._task is not None:
                self._task.cancel()
            self._give_up(self._failure or _TOO_SLOW)
            if self._stored:
                extra = event("message.handed_over", node=self._node.name, resource=self._resource, token=self._token)
                logger.info("handed over %s", counted(self._stored, "waiting message"), extra=extra)

    async def _send(self) -> None:
        while self._unsent:
            if problem := await self._send_oldest():
                self._give_up(problem)
            self._progress.set()

    async def _send_oldest(self) -> str:
        """Commit one command. Return why that has failed, or ""."""
        node = self._node
        # A rejected command is in the Raft log too, with its payloads.
        if (rejection := handover_rejection(node.cluster.state, self._resource, self._token)) is not None:
            return rejection.detail
        if not node.lease.valid(node.clock.now()):
            return "the lease has expired"
        chunks = self._pack()
        if not chunks:
            await asyncio.sleep(0)
            return ""

        self._in_flight = sum(chunk.count for chunk in chunks)
        command = HandOverMessages(self._resource, self._token, round(node.clock.wall() * 1000), chunks)
        timeout_s = min(self._deadline - node.clock.now(), _TIMEOUT_S)
        try:
            response = await node.cluster.propose(command, timeout=timeout_s)
        except DrmError:
            return _TOO_SLOW
        if isinstance(response, Rejected):
            return response.detail
        self._stored += self._in_flight
        self._settled += self._in_flight
        self._in_flight = 0
        return ""

    def _pack(self) -> tuple[PackedMessages, ...]:
        """Remove the oldest messages, and return them as the chunks of one command."""
        chunks: list[PackedMessages] = []
        size = unpackable = 0
        while self._unsent and size < _COMMAND_BYTES and len(chunks) + unpackable < _COMMAND_CHUNKS:
            chunk = pack_oldest(self._unsent)
            if chunk is None:
                unpackable += 1
            else:
                chunks.append(chunk)
                size += len(chunk.data)
        if unpackable:
            self._settled += unpackable
            self._on_loss(unpackable, "they are too large, or cannot be encoded")
        return tuple(chunks)

    def _give_up(self, why: str) -> None:
        lost = self._in_flight + len(self._unsent)
        self._failure = why
        self._progress.set()
        self._in_flight = 0
        self._unsent.clear()
        if lost:
            self._on_loss(lost, why)
