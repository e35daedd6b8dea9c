"""The agent's interface to the engine (the local state and command proposals), and retries for proposals."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from pydrm.agent.reports.backoff import Backoff
from pydrm.core.commands.request import Command
from pydrm.core.state.answers import Answer, Done, Reason, Refused
from pydrm.core.state.state import State
from pydrm.errors import ClusterRefused, DrmError, Outdated, Superseded, Unavailable
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.cluster")

ANSWER_TIMEOUT_S = 5.0


class Proposer(Protocol):
    async def propose(self, command: Command, *, timeout: float) -> Answer:
        """
        Put *command* into the log; return the cluster's answer once this node has applied it.

        Raises:
            Unavailable: There was no answer within *timeout* seconds; the command may still take effect.
            ClusterRefused: The command cannot be proposed, because it is too long, for example.
            Superseded, Outdated: This node stops. They are subclasses of `ClusterRefused`: catch them first.
            DrmError: This node stops for another reason; nothing can be proposed here any more.
        """


class Cluster(Proposer, Protocol):
    @property
    def state(self) -> State: ...


async def ask(proposer: Proposer, command: Command) -> Answer:
    """
    Propose *command* once; return the cluster's answer. A command that cannot be proposed counts as refused.

    Raises:
        Unavailable: No answer came in time; the command may still take effect.
        DrmError: This node stops; nothing can be proposed here any more.
    """
    try:
        return await proposer.propose(command, timeout=ANSWER_TIMEOUT_S)
    except (Superseded, Outdated):
        raise
    except ClusterRefused as error:
        logger.error(
            "%s cannot be proposed; please report it: %s",
            type(command).__name__,
            error,
            extra=event("request.impossible"),
        )
        return Refused(Reason.INVALID, str(error))


class Retrier:
    """Proposes one command at a time, again and again until the cluster has answered it."""

    def __init__(self, proposer: Proposer, *, clock: Clock, backoff: Backoff) -> None:
        self._proposer = proposer
        self._clock = clock
        self._backoff = backoff

    async def propose(self, make: Callable[[], Command | None]) -> Answer | None:
        """
        Propose the command that *make* returns; return the answer. *make* is called for each try; None ends the tries.

        Raises:
            DrmError: This node stops, and that was logged; the command may still take effect. Never `Unavailable`.
        """
        while (command := make()) is not None:
            name = type(command).__name__
            try:
                answer = await ask(self._proposer, command)
            except Unavailable as error:
                # If the node was stopped, this task is cancelled soon.
                if not error.stopped:
                    logger.warning(
                        "%s got no answer, and is proposed again until this node stops: %s",
                        name,
                        error,
                        extra=event("request.unanswered"),
                    )
                await self.back_off()
                continue
            except DrmError as error:
                logger.warning(
                    "%s got no answer, and is not proposed again, because this node stops: %s",
                    name,
                    error,
                    extra=event("request.unanswered"),
                )
                raise
            if isinstance(answer, Done):
                self._backoff.reset()
            return answer
        return None

    async def back_off(self) -> None:
        """Wait before the next try, longer each time until a command takes effect."""
        await self._clock.sleep(self._backoff.next_s())
