"""The agent's interface to the engine (the local state and command proposals), and retries for proposals."""

from collections.abc import Callable
from typing import Protocol

from pydrm.core.commands.request import Command
from pydrm.core.state.responses import CommandResponse, Done, Reason, Rejected
from pydrm.core.state.state import State
from pydrm.errors import ClusterRefused, DrmError, Outdated, Superseded, Unavailable
from pydrm.system.backoff import Backoff
from pydrm.system.bugs import record_bug
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.cluster")

RESPONSE_TIMEOUT_S = 5.0


class Proposer(Protocol):
    async def propose(self, command: Command, *, timeout: float) -> CommandResponse:
        """
        Append *command* to the Raft log, and return the result once this node has applied it.

        Raises:
            Unavailable: There was no response within *timeout* seconds; the command may still take effect.
            ClusterRefused: The command can't be proposed, for example because it is too large.
            Superseded, Outdated: This node is stopping. These are subclasses of `ClusterRefused`, so catch them first.
            DrmError: This node is stopping for another reason and can't propose any more commands.
        """


class Cluster(Proposer, Protocol):
    @property
    def state(self) -> State: ...


async def propose_once(proposer: Proposer, command: Command) -> CommandResponse:
    """
    Propose *command* once and return the response. A command that can't be proposed counts as rejected.

    Raises:
        Unavailable: The request timed out; the command may still take effect.
        DrmError: This node is stopping and can't propose any more commands.
    """
    try:
        return await proposer.propose(command, timeout=RESPONSE_TIMEOUT_S)
    except Superseded, Outdated:
        raise
    except ClusterRefused as error:
        logger.error(
            "%s cannot be proposed; please report it: %s",
            type(command).__name__,
            error,
            extra=event("request.impossible"),
        )
        record_bug(error)
        return Rejected(Reason.INVALID, str(error))


class Retrier:
    """Proposes one command at a time, and retries it until the cluster responds."""

    def __init__(self, proposer: Proposer, *, clock: Clock, backoff: Backoff) -> None:
        self._proposer = proposer
        self._clock = clock
        self._backoff = backoff

    async def propose(self, make: Callable[[], Command | None]) -> CommandResponse | None:
        """
        Propose the command built by *make* and return the response.

        *make* is called for each attempt, and may return None to stop retrying.

        Raises:
            DrmError: This node is stopping, which is logged. The command may still take effect. Never `Unavailable`.
        """
        while (command := make()) is not None:
            name = type(command).__name__
            try:
                response = await propose_once(self._proposer, command)
            except Unavailable as error:
                # If the node was stopped, this task is cancelled soon.
                if not error.stopped:
                    logger.warning(
                        "no response to %s, retrying until this node stops: %s",
                        name,
                        error,
                        extra=event("request.unanswered"),
                    )
                await self.back_off()
                continue
            except DrmError as error:
                logger.warning(
                    "no response to %s, not retrying because this node is stopping: %s",
                    name,
                    error,
                    extra=event("request.unanswered"),
                )
                raise
            if isinstance(response, Done):
                self._backoff.reset()
            return response
        return None

    async def back_off(self) -> None:
        """Sleep before the next attempt. The delay grows until a command succeeds."""
        await self._clock.sleep(self._backoff.next_s())
