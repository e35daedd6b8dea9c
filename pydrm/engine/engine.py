"""
`Engine`: the replicated state machine, as the app's loop uses it. It runs on a thread and a loop of its own.

A busy app must not cost the node its lease or its vote, so the two loops share nothing but mailboxes. The app reads
`state`, whose records are frozen, and `status()` without waiting for the engine.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from pydrm.core.codec import CodecError, encode_command
from pydrm.core.command_table import rejection_reason
from pydrm.core.commands.request import Command
from pydrm.core.commands.settings import AddVoter, RemoveVoter
from pydrm.core.state.answers import Answer, Done, Refused
from pydrm.core.state.state import State
from pydrm.engine.config import EngineConfig, EngineStatus
from pydrm.engine.links.rpc import LETTER_BYTES_MAX, RpcRequest
from pydrm.engine.participant import Participant
from pydrm.engine.raft.raft import ENTRY_BYTES_MAX
from pydrm.engine.replica import Replica
from pydrm.engine.requests.proposals import Resolve
from pydrm.engine.runtime.host import Host, LoopThread
from pydrm.engine.runtime.mailbox import Answers, Mailbox
from pydrm.errors import ClusterRefused, DrmError, Unavailable
from pydrm.monitoring.instruments import Histogram
from pydrm.system.log import event, get_logger

# The asking node, its question, and a function to call once with the answer, on the app's loop.
Asked = Callable[[str, bytes, Callable[[bytes], None]], None]

_log = get_logger(__name__)

T = TypeVar("T")

REQUEST_BYTES_MAX = ENTRY_BYTES_MAX - 1024
_ANSWER_LATE_S = 5.0
_PROVE_AGAIN_S = 0.2


class Engine:
    """All methods are for the app's loop, unless they say otherwise."""

    def __init__(
        self,
        config: EngineConfig,
        participant: Participant,
        *,
        host: Host,
        on_failure: Callable[[DrmError], None],
    ) -> None:
        """
        To be called on the app's loop.

        Args:
            on_failure: Called on the engine's thread, once, if the engine stops because of an error.
        """
        self.state = State()
        self._answers = Answers(asyncio.get_running_loop(), missing=self._no_answer)
        self._app = Mailbox(asyncio.get_running_loop())
        self._on_question: Asked = _nobody
        self._config = config
        self._participant = participant
        self._host = host
        self._on_failure = on_failure
        self._life: LoopThread | None = None
        self._inbox: Mailbox | None = None
        self._replica: Replica | None = None
        self._end: asyncio.Future[None] | None = None
        self._failure: DrmError | None = None
        self._stops = False

    async def start(self) -> None:
        """
        Return when the node listens and takes part. It may not have joined the cluster yet.

        Must be followed by `stop`, even if it raises.

        Raises:
            ConfigurationError: The address, the TLS files or the data directory cannot be used.
            DiskFailed: The data directory cannot be read or written.
        """
        started: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        report = partial(self._answers.give, started)
        self._life = self._host.run_aside(lambda: self._live(report), f"pydrm-{self._config.node}")
        await started

    async def stop(self) -> None:
        """Leave the group without a message. Hand over and drain before this. Idempotent."""
        life, self._life = self._life, None
        if life is None:
            return
        # While it starts there is no inbox yet: then `_run` finds this.
        self._stops = True
        if self._inbox is not None:
            self._inbox.post(self._finish)
        await life.ended()

    async def propose(self, command: Command, *, timeout: float) -> Answer:
        """
        Have *command* take effect once, and return the cluster's answer.

        Returns when the command is applied on this node, so `state` shows its effect. A command that is newer than the
        protocol in force is refused here: in the log it would stop every node that does not know it.

        Args:
            timeout: In seconds.

        Raises:
            Unavailable: There was no answer in time. The command may still take effect, even after later ones.
            ClusterRefused: The command is larger than `REQUEST_BYTES_MAX` (reason "too-large"), or it
                cannot be decoded again ("invalid").
        """
        early = rejection_reason(self.state.settings, type(command))
        if early is not None:
            return early
        try:
            encoded = encode_command(command)
        except CodecError as error:
            raise ClusterRefused(str(error), reason="invalid") from error
        if len(encoded) > REQUEST_BYTES_MAX:
            message = f"one request may have {REQUEST_BYTES_MAX} bytes, this one has {len(encoded)}; split it"
            raise ClusterRefused(message, reason="too-large")
        answered: asyncio.Future[Answer] = self._answers.future()
        deadline = self._host.clock.now() + timeout
        self._post(self._propose, encoded, deadline, partial(self._answers.give, answered))
        # The engine answers in time, unless it fails at the very moment of the call. So this waits a little longer.
        return await self._answers.wait(answered, timeout + _ANSWER_LATE_S)

    async def add_voter(self, name: str, *, timeout: float) -> Answer:
        """
        Give the node *name* a vote, if it has none. It must follow this cluster and be linked with this node.

        Raises:
            ClusterRefused: The node is not linked (reason "not-found"), or it cannot have a vote ("conflict").
            Unavailable: As with `propose`; also while the node is too far behind in the log.
        """
        command = await self._ask(lambda replica: replica.addition(name))
        return await self._change_voters(command, timeout) if command is not None else Done()

    async def remove_voter(self, name: str, *, timeout: float) -> Answer:
        """
        Take the vote of the node *name* away. The node goes on without it, if it runs.

        Raises:
            ClusterRefused: The node has no vote (reason "not-found").
            Unavailable: As with `propose`.
        """
        return await self._change_voters(await self._ask(lambda replica: replica.removal(name)), timeout)

    async def _change_voters(self, command: AddVoter | RemoveVoter, timeout: float) -> Answer:
        """
        Propose *command*; return when a majority of the new voters has on disk that the change is committed.

        Nodes keep that in memory at first. If all of them forgot it in a power cut, they would count the old voters
        again, and might wait for one that was removed and thrown away. So *command* is proposed twice. The second time
        it is refused, because the list of voters has changed. But a second change in the log proves that the first was
        committed, on each disk that has it: see rule 3 in `voter_changes`.
        """
        deadline = self._host.clock.now() + timeout
        answer = await self.propose(command, timeout=timeout)
        if not isinstance(answer, Refused):
            try:
                await self._prove(command, deadline)
            except Unavailable as error:
                change = "has a vote now" if isinstance(command, AddVoter) else "is removed from the voters"
                late = Unavailable(
                    f"{command.name} {change}, but the new voters have not confirmed that in time. Keep the data "
                    "directories of all former voters until the cluster has quorum"
                )
                late.stopped = error.stopped
                raise late from error
        return answer

    async def _prove(self, command: Command, deadline: float) -> None:
        """
        Propose *command* again and again, until one of these proposals is answered.

        A leader drops a change while another one is under way. With a slow disk an answer takes seconds, so a new
        proposal does not end those before it.
        """
        patience_s = _PROVE_AGAIN_S
        tries: set[asyncio.Task[Answer]] = set()
        try:
            while True:
                left_s = max(deadline - self._host.clock.now(), 0.0)
                tries.add(asyncio.create_task(self.propose(command, timeout=left_s)))
                ended, tries = await asyncio.wait(tries, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED)
                if any(one.exception() is None for one in ended):
                    return
                # A stopped engine refuses at once, and would hold up the loop until *deadline*.
                if ended and (left_s <= patience_s or self._life is None):
                    ended.pop().result()
                patience_s *= 2
        finally:
            for one in tries:
                one.cancel()

    async def read(self, look: Callable[[State], T]) -> T:
        """Run *look* on the engine's thread, between the application of two entries, and return its result."""
        return await self._ask(lambda replica: look(self.state))

    async def ask(self, node: str, payload: bytes, *, timeout: float) -> bytes:
        """
        Send *payload* to another node, and return its answer. Neither goes through the log, is stored or is repeated.

        Args:
            timeout: In seconds.

        Raises:
            Unavailable: No answer came in time. *node* may have received the question, unless the error is `unsent`.
            ClusterRefused: *payload* is larger than `LETTER_BYTES_MAX` (reason "too-large").
        """
        if len(payload) > LETTER_BYTES_MAX:
            message = f"a message between nodes may have {LETTER_BYTES_MAX} bytes, this one has {len(payload)}"
            raise ClusterRefused(message, reason="too-large")
        answered: asyncio.Future[bytes] = self._answers.future()
        deadline = self._host.clock.now() + timeout
        self._post(self._ask_node, node, payload, deadline, partial(self._answers.give, answered))
        return await self._answers.wait(answered, timeout + _ANSWER_LATE_S)

    def serve(self, asked: Asked) -> None:
        """Have *asked* called on the app's loop with each question of another node. It must answer each one soon."""
        self._on_question = asked

    async def _ask(self, ask: Callable[[Replica], T]) -> T:
        seen: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        resolve = partial(self._answers.give, seen)

        def run() -> None:
            assert self._replica is not None
            try:
                resolve(ask(self._replica))
            except Exception as error:  # noqa: BLE001 (a border: the caller gets the error of its own function)
                resolve(error)

        self._post(run)
        return await seen

    def status(self) -> EngineStatus:
        """May be called from any thread."""
        return self._replica.status if self._replica is not None else EngineStatus()

    @property
    def syncs(self) -> Histogram:
        """How many seconds it took until the log was on disk. From any thread."""
        return self._replica.syncs if self._replica is not None else Histogram()

    def _post(self, call: Callable[..., object], *arguments: object) -> None:
        if self._failure is not None:
            raise self._failure
        if self._inbox is None or self._life is None:
            raise _stopped("this node does not run")
        self._inbox.post(call, *arguments)

    def _no_answer(self) -> BaseException:
        return self._failure or Unavailable("the engine does not answer; the outcome is unknown")

    def _asked(self, question: RpcRequest) -> None:
        self._on_question(question.origin, question.payload, partial(self._answer, question))

    def _answer(self, question: RpcRequest, payload: bytes) -> None:
        if self._inbox is not None and self._replica is not None:
            self._inbox.post(self._replica.questions.answer, question, payload)

    # --- on the engine's thread --------------------------------------------------------------------------------------

    async def _live(self, report: Callable[[BaseException | None], None]) -> None:
        try:
            await self._run(report)
        except BaseException as error:  # noqa: BLE001 (the thread's border)
            if self._inbox is not None:
                self._fail(error)
            report(error)

    async def _run(self, report: Callable[[BaseException | None], None]) -> None:
        loop = asyncio.get_running_loop()
        self._end = end = loop.create_future()
        replica = Replica(
            self._config,
            self.state,
            self._participant,
            host=self._host,
            asked=partial(self._app.post, self._asked),
            failed=self._fail,
        )
        try:
            await replica.start()
            self._replica = replica
            self._inbox = Mailbox(loop)
            if self._stops:
                self._finish()
            report(None)
            await end
        finally:
            replica.questions.stop(self._failure or _stopped("this node was stopped; the message may have arrived"))
            await replica.stop()
            replica.proposals.abandon(self._failure or _stopped("this node was stopped; the outcome is unknown"))

    def _propose(self, command: bytes, deadline: float, resolve: Resolve) -> None:
        assert self._replica is not None
        self._replica.proposals.add(command, deadline, resolve)
        self._replica.wake()

    def _ask_node(self, node: str, payload: bytes, deadline: float, resolve: Callable[[object], None]) -> None:
        assert self._replica is not None
        self._replica.questions.ask(node, payload, deadline, resolve)

    def _finish(self) -> None:
        if self._end is not None and not self._end.done():
            self._end.set_result(None)

    def _fail(self, error: BaseException) -> None:
        """Stop taking part after *error*: nothing that this node would send from now on can be trusted."""
        if self._failure is not None:
            return
        if isinstance(error, DrmError):
            self._failure = error
        else:
            self._failure = DrmError(f"the engine failed: {error!r}. Please report this")
            self._failure.__cause__ = error
            _log.error("a bug in the engine of node %s", self._config.node, exc_info=error, extra=event("bug"))
        self._on_failure(self._failure)
        self._finish()


def _nobody(origin: str, payload: bytes, answer: Callable[[bytes], None]) -> None:
    """Answers questions with nothing, until `Engine.serve` is called."""
    answer(b"")


def _stopped(message: str) -> Unavailable:
    error = Unavailable(message)
    error.stopped = True
    return error
