"""
Limits the repeats of webhook requests, which "at_least_once" allows only where a sender cannot know better.

    Rule 1.  A request that the receiver has rejected, or that has timed out, may be repeated.
    Rule 2.  Any other request may be repeated only if a fault has met it in flight: its process died, its hold ended
             without a release, or a release stopped waiting for it.
    Rule 3.  A request is in flight until its sender has finished with it. A success is also over once its sender has
             shown that it could have committed the result.

The publication order comes from the nodes' event stores.
"""

import asyncio
import enum
from collections.abc import Callable, Iterable

import attrs

from pydrm.agent.handles.interface.hold import Hold
from pydrm.core.state.state import State

__all__ = ["Repeats", "Request"]

# Without a fault, a request and the commit of its result take a tenth of this.
_SLOW_S = 0.25
# A sender's commands are committed in order. But a result may wait for earlier results before it is proposed, so only
# the second claim that was proposed after it proves anything.
_ROUNDS = 2


class _Stage(enum.Enum):
    IN_FLIGHT = enum.auto()
    EXCUSED = enum.auto()  # it may be repeated
    OVER = enum.auto()


@attrs.define(eq=False)
class Request:
    """
    A request that a holder has sent.

    Attributes:
        hold: The sender's hold, until it has finished with the request.
        cluster_id: A recovery changes it, and may lose committed results.
        new_from: After a success, the events from this number on were published after the latest round.
        rounds: How often since the success the sender has claimed an event that was published after the round before.
    """

    hold: Hold | None
    sent_at: float
    cluster_id: str
    stage: _Stage = _Stage.IN_FLIGHT
    new_from: int | None = None
    rounds: int = 0


class Repeats:
    """
    Checks the rules listed in the module docstring.

    Args:
        states: Returns the states of the running nodes.
        drain_timeout_s: How long a release waits for a request.
    """

    def __init__(self, now: Callable[[], float], states: Callable[[], Iterable[State]], drain_timeout_s: float) -> None:
        self._now = now
        self._states = states
        self._slow_s = min(_SLOW_S, drain_timeout_s / 2)
        self._numbers: dict[str, set[int]] = {}  # by event id
        self._latest: dict[tuple[str, str], Request] = {}  # by webhook and event id
        self._unfinished: dict[str, set[Request]] = {}  # by webhook

    def sent(self, hold: Hold, id: str) -> tuple[Request | None, str]:
        """
        Record that the current task sends the event *id*. Return the request, and the violation or "".

        There is no request for a test event, or for an id that was published more than once.
        """
        state = self._newest_state()
        if state is None or state.settings is None or (number := self._number_of(id, state)) is None:
            return None, ""
        webhook, request = hold.resource.id, Request(hold, self._now(), state.settings.cluster_id)
        previous, self._latest[webhook, id] = self._latest.get((webhook, id)), request
        unfinished = self._unfinished.setdefault(webhook, set())
        for other in unfinished:
            if other.hold is hold:
                _count_round(other, number, state.next_number)
        unfinished.add(request)
        task = asyncio.current_task()
        assert task is not None
        task.add_done_callback(lambda _: self._finished(webhook, request, task))
        why = _objection(previous, request) if previous is not None else ""
        return request, f"{id} is sent to {webhook} again, although {why}" if why else ""

    def succeeded(self, request: Request | None) -> None:
        """Record that the sender has got a successful response."""
        if request is not None and (state := self._newest_state()) is not None:
            request.new_from = state.next_number

    def failed(self, request: Request | None) -> None:
        """Record that the sender has got an error, or no response in time (rule 1)."""
        if request is not None:
            request.stage = _Stage.EXCUSED

    def _finished(self, webhook: str, request: Request, task: asyncio.Task[object]) -> None:
        """The sender's task has ended, either after the commit of the result or because of a fault (rule 2)."""
        self._unfinished[webhook].discard(request)
        hold, request.hold = request.hold, None
        assert hold is not None
        if request.stage is not _Stage.IN_FLIGHT:
            return
        # A forced release reaches the state before it reaches the hold.
        state = self._newest_state()
        is_held = hold.valid and state is not None and state.holder_under((webhook, 0), hold.token) is not None
        if task.cancelled():
            is_interrupted = self._now() - request.sent_at >= self._slow_s
        else:
            is_interrupted = task.exception() is not None
        request.stage = _Stage.EXCUSED if is_interrupted or not is_held else _Stage.OVER

    def _newest_state(self) -> State | None:
        return max(self._states(), key=lambda state: state.next_number, default=None)

    def _number_of(self, id: str, state: State) -> int | None:
        """Return the number of the event *id*, if there has been exactly one."""
        for event in reversed(state.event_store.events.values()):
            numbers = self._numbers.setdefault(event.id, set())
            if event.number in numbers:
                break
            numbers.add(event.number)
        numbers = self._numbers.get(id, set())
        return min(numbers) if len(numbers) == 1 else None


def _count_round(request: Request, claimed: int, next_number: int) -> None:
    """Record that the sender of *request* has committed a claim for the event number *claimed* (rule 3)."""
    if request.stage is _Stage.IN_FLIGHT and request.new_from is not None and claimed >= request.new_from:
        request.rounds += 1
        request.new_from = next_number
        if request.rounds == _ROUNDS:
            request.stage = _Stage.OVER


def _objection(previous: Request, repeat: Request) -> str:
    """Return why *repeat* must not follow *previous*, or "" if it may."""
    if previous.stage is _Stage.EXCUSED or previous.cluster_id != repeat.cluster_id:
        return ""
    if previous.stage is _Stage.OVER:
        return f"no fault has met the request of {previous.sent_at:.4f} in flight"
    if previous.hold is repeat.hold:
        return f"the same holder has sent it at {previous.sent_at:.4f}, without a failure"
    # Its process has died, is frozen, or hasn't learnt yet that it has lost the webhook.
    return ""
