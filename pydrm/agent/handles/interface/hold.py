"""
A handler's view of one assignment.

Validity is computed from the lease deadline and the clock on every access. A flag wouldn't be safe, because the event
loop might clear it too late after the lease expires.
"""

import asyncio
import inspect
import socket
import threading
from annotationlib import Format
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from typing import Any, AnyStr, Protocol

import msgspec

from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.events.deliveries import DeliveryAccess
from pydrm.agent.events.publishing import Publication
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.parts.attempts import Attempts
from pydrm.agent.handles.parts.own_cooldown import OwnCooldown
from pydrm.agent.handles.parts.services import Deliver, EventStoreAccess, GroupBudget, HoldOwner
from pydrm.agent.handles.parts.traits import Traits, traits_of
from pydrm.agent.handles.work.buffered import note_send
from pydrm.agent.handles.work.feed import NO_FEED
from pydrm.agent.handles.work.running_work import RunningWork, lost_sends
from pydrm.agent.lease.fence import SHARED, Fence
from pydrm.agent.lease.lease import Lease
from pydrm.core.codec import checked_checkpoint, decode_checkpoint
from pydrm.core.commands.event_store import Publisher
from pydrm.core.state.records.assignments import AssignmentKey, Condition
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import FailureOrigin, Fenced, HandlerError, InvalidResource, Permanent, Temporary
from pydrm.monitoring.meters import Meter
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger
from pydrm.text.redaction import redact

logger = get_logger("pydrm.agent.handle")

Sender = Callable[[str | bytes], Awaitable[object]]
Reconnector = Callable[[str], object]

# How far in the future the time passed to `raise_watermark` may be, in case the clock was set back.
AHEAD_MAX_S = 10.0

# A hold that lasts for months may see thousands of access tokens, so only the newest are redacted.
SECRETS_MAX = 64

# The interval at which `_wait_for_threads` polls, and for how many polls it outlasts the lease.
_THREAD_POLL_S = 0.02
_THREAD_POLLS_AFTER_LEASE = 50

_secrets_lock = threading.Lock()


class Connection(Protocol):
    """A connection to a third party that serves one resource."""

    @property
    def is_open(self) -> bool: ...

    def reconnect(self, why: str) -> object:
        """Close the connection and open a new one, at most once. *why* is shown in the status."""


class _Replaceable(msgspec.Struct, frozen=True):
    """A connection that is managed by an application's own handler."""

    reconnect: Reconnector
    is_open: bool = True


class Hold:
    """
    An assignment of a resource to this node. A handler uses its hold to report its state and to save its position.

    Use a hold only on the application's event loop.

    Attributes:
        resource: The definition to hold.
        token: The fencing token, which is higher than that of any earlier assignment. For a resource with `overlap`,
            don't reject lower tokens: after an aborted move, the holder continues with a lower token than the move's
            target has used.
        node: This node's name.
        stays: Set this to True while moving the resource wouldn't help, for example when the third party has asked for
            a pause. The resource then stays on this node, however long it retries. After setting it back to False, call
            `retrying` again.
    """

    __slots__ = (
        "__weakref__",
        "_accepts_checkpoint",
        "_attempts",
        "_before_close",
        "_budget",
        "_calls",
        "_clock",
        "_connection",
        "_defined_ms",
        "_event_store",
        "_fence",
        "_has_built_in_sender",
        "_has_own_position",
        "_is_checkpoint_read",
        "_lease",
        "_own_cooldown",
        "_owner",
        "_position",
        "_redactors",
        "_revoked",
        "_secrets",
        "_send_wrapper",
        "_sender",
        "_sends_position",
        "_set_checkpoint",
        "_threads",
        "_visible_checkpoint",
        "incarnation",
        "node",
        "resource",
        "stays",
        "token",
    )

    def __init__(
        self,
        resource: Resource,
        token: int,
        node: str,
        incarnation: int,
        *,
        lease: Lease,
        fence: Fence,
        clock: Clock,
        owner: HoldOwner,
        event_store: EventStoreAccess | None = None,
        budget: GroupBudget | None = None,
        meter: Meter | None = None,
        accepts_checkpoint: Callable[[Hold, object], bool] | None = None,
        visible_checkpoint: Callable[[Resource, Any], Any] | None = None,
    ) -> None:
        self.resource = resource
        self.token = token
        self.node = node
        self.incarnation = incarnation
        self.stays = False
        # Members with an underscore are for the agent and the built-in kinds. Editors don't offer them to users.
        self._attempts = Attempts(owner, clock, meter or Meter(), has_connection=self._traits.has_connection)
        self._calls = RunningWork(clock)
        # What the blocking callbacks and hooks share; see `handlers.blocking.functions`.
        self._threads: Any = None
        self._redactors: dict[object, Callable[[str], str]] | None = None
        self._secrets: list[str] | None = None
        self._lease = lease
        self._fence = fence
        self._clock = clock
        self._owner = owner
        self._event_store = event_store
        self._budget = budget
        self._own_cooldown: OwnCooldown | None = None
        self._accepts_checkpoint = accepts_checkpoint
        self._visible_checkpoint = visible_checkpoint
        self._sender: Sender | None = None
        self._has_built_in_sender = False
        self._send_wrapper: Sender | None = None
        self._before_close: Callable[[], Awaitable[object]] | None = None
        self._connection: Connection | None = None
        self._revoked = False
        # Set by the agent: a Unix time shortly before this definition was added.
        self._defined_ms: int | None = None
        # The encoded argument of `resume_from`, until the handler has taken it or saved a checkpoint.
        self._position: bytes | None = None
        self._has_own_position = False  # whether `resume_from` was ever called
        # See `handlers.fields.unused_position`.
        self._is_checkpoint_read = False
        self._sends_position: bool | None = True
        # The encoded checkpoint, if an operator has set it and `resume_from` hasn't been called since.
        self._set_checkpoint: bytes | None = None

    @property
    def valid(self) -> bool:
        """
        Whether this node currently holds the resource. Check it again at each point of use.

        Once the assignment has ended, its hold never becomes valid again. If only the lease expired and is renewed in
        time, the resource is reopened with a new hold.
        """
        # The incarnation is read last. It is 0 between two incarnations, so the lease of a new one never counts for an
        # old one.
        return (
            not self._revoked and self._lease.valid(self._clock.now()) and self._lease.incarnation == self.incarnation
        )

    def ready(self, detail: str = "") -> None:
        """
        Report the resource as open. Until then it shows as opening, or as retrying after a failure.

        Args:
            detail: A human-readable note that is shown with the condition, such as a restriction that applies to the
                resource.
        """
        self._owner.report(Condition.OPEN, self._without_registered(detail))

    def retrying(self, detail: str, *, origin: FailureOrigin | None = None, cause: str = "") -> None:
        """
        Report that the resource is down and being reopened. Use this in handlers that reconnect without exiting.

        Unless `ready` is called within 20 seconds, the resource moves to another node; see `give_up_after` and `stays`.

        Args:
            origin: Where the failure arose, for the resource's row: "third_party", "app", or by default "unknown".
            cause: A short description for that row. It must be safe to show to the resource's customer. As with
                `Temporary`, a failure of unknown origin keeps the origin and cause of a third party's ongoing outage.

        Raises:
            ValueError: *origin* is invalid.
        """
        if origin is not None or cause:
            self._owner.explain(FailedAttempt.of(Temporary(origin=origin, cause=cause)))
        self._owner.report(Condition.RETRYING, self._without_registered(detail))

    def note_message(self, count: int = 1) -> None:
        """Count messages from the third party, for the admin page, `pydrm top` and `ResourceManager.activity`."""
        self._attempts.meter.record(self._clock.now(), count)

    def note_loss(self, detail: str, count: int = 1) -> None:
        """
        Report that your code has discarded or abandoned *count* messages that won't arrive again. *detail* says why.

        The messages are counted as `discarded_messages`, and appear in the history if the resource is closing. The
        first loss of a hold is logged as a warning, and later losses when the total doubles, or after ten minutes. You
        can call this method even after the hold has ended. A *count* of 0 has no effect.

        Raises:
            TypeError: *count* is not an integer.
            ValueError: *count* is negative.
        """
        if checked_count(count):
            self._calls.messages_lost(count)
            self._owner.note_loss(self, str(detail), count)

    def deliverer(self, name: str | Callable[..., object], *, redelivered: bool = False) -> Deliver:
        """
        Return an async function that passes data to an `on_message` callback. Call this before connecting.

        Await the returned function, `deliver`, for each message. It returns once the callback has handled or skipped
        the message, and raises CancelledError if the message is abandoned. Calls run one at a time, in order. If 1,000
        calls are waiting for a slow callback, further messages are dropped. `deliver` works until this run of the
        handler ends, including its `finally` block. Calls that are still waiting then get 1 s, which is half of
        `close_timeout`.

        Without *redelivered* or a checkpoint, the feed is live, so the handler must keep reading while the callback
        fails. If your handler makes one call at a time, `deliver` therefore returns after 8 s of failures, and keeps
        the message in memory for a retry. Don't reuse the object that you have passed.

        pydrm doesn't copy the data, so a retry sees the changes of the failed call. A callback with `batch` gets lists
        of one. To store many rows at once, pass a list of rows to a callback without `batch`.

        In a move with `overlap`, the old handler gets time to deliver the messages from before the new handler
        connected, so these may be handled after newer ones. If the old handler still seems to be behind after that
        time, pydrm logs `callback.abandoned`. The warning can be false or missing, because pydrm can't see the messages
        inside an SDK.

        Args:
            name: The callback, or the name under which it is registered.
            redelivered: Set this if the third party repeats a message until it is acknowledged, or if the handler
                resumes from a checkpoint. pydrm then drops no message for lack of room, and doesn't count an unhandled
                message as lost. Instead, it restarts the handler if more than 10,000 calls wait, or if a call would
                overtake another task's cancelled call.

        Raises:
            Elsewhere: This node has no such callback.
            Fenced: The hold or this run of the handler has ended.
            Permanent: The kind is built in, or *redelivered* is set and the callback has `on_error="skip"`. Or *name*
                is a function that only shares the name of a callback, or is registered twice with different options.
        """
        if not self.valid:
            raise self._fenced()
        return self._owner.deliverer(name, redelivered)

    def _stalled(self, detail: str, delay_s: float = 0.0, attempt: FailedAttempt | None = None) -> None:
        """
        Show the resource as retrying in *delay_s* seconds, without counting a failure. An empty *detail* ends that.

        Pass the *attempt* that caused it, unless it was passed to `_failed`.
        """
        if attempt is not None:
            self._owner.explain(attempt)
        self._owner.stalled(self._without_registered(detail), delay_s)

    def _waiting(self, key: object, text: str) -> None:
        """
        Show what the resource waits for in its detail, until this is called with the same *key* and an empty *text*.
        """
        self._owner.waiting(key, text)

    def secret(self, value: AnyStr) -> AnyStr:
        """
        Redact *value* from this resource's details, history and log records from now on, and return it.

        Call it as soon as you have read a credential, because client libraries quote them in their errors. For a URL,
        its password and long query values are also redacted on their own. The newest 64 values are kept for as long as
        the hold lasts. This method may be called from any thread.

        Raises:
            TypeError: *value* is neither a string nor bytes.
        """
        if not isinstance(value, (str, bytes)):
            raise TypeError(f"a secret must be a string or bytes, not {type(value).__name__}")
        text: str = value if isinstance(value, str) else value.decode(errors="backslashreplace")
        with _secrets_lock:
            self._secrets = [*(known for known in self._secrets or () if known != text), text][-SECRETS_MAX:]
        return value

    def _without_registered(self, text: str) -> str:
        """Return *text* without the values that were passed to `secret`."""
        return redact(text, dict.fromkeys(self._secrets, "{redacted}")) if self._secrets and text else text

    def _redact_with(self, key: object, redactor: Callable[[str], str]) -> None:
        """Make `_redact` use *redactor*, in place of the previous one for *key*."""
        self._redactors = {**(self._redactors or {}), key: redactor}

    @property
    def _has_secrets(self) -> bool:
        """Whether the handler has read a secret, or a hook may have set one."""
        return self._redactors is not None or self._secrets is not None

    def _redact(self, text: str) -> str:
        """Return *text* without the secrets that the handler has read."""
        for redactor in (self._redactors or {}).values():
            text = redactor(text)
        return self._without_registered(text)

    def _fenced(self) -> Fenced:
        return Fenced(f"resource {self.resource.id!r} is no longer held by {self.node!r} under token {self.token}")

    @property
    def _traits(self) -> Traits:
        return traits_of(self.resource.kind)

    @property
    def _key(self) -> AssignmentKey:
        return (self.resource.id, 0)

    @property
    def last_checkpoint(self) -> Any:
        """The latest checkpoint saved by this holder or a previous one, or None; see `resume_from`."""
        self._is_checkpoint_read = True
        return self._current_checkpoint()

    def _current_checkpoint(self) -> Any:
        if self._position is not None:
            return decode_checkpoint(self._position)
        saved = self._saved_checkpoint()
        return saved if self._visible_checkpoint is None else self._visible_checkpoint(self.resource, saved)

    def _saved_checkpoint(self) -> Any:
        newest = self._owner.checkpoints.newest(self._key, self.token)
        return decode_checkpoint(newest) if newest is not None else None

    def resume_from(self, position: Json | bytes) -> None:
        """
        Resume from *position* instead of the checkpoint. Call it in `on_assigned`, `on_connect` or `on_request`.

        If an `on_connect` or `on_request` hook changes the position, pydrm calls the hook once more, with the new URL.

        Args:
            position: For websockets, HTTP streams, custom kinds and polls with a `{checkpoint}`, the value of
                `last_checkpoint`. For other polls, a result of `next_request`. For Redis streams, the last entry id, or
                a mapping of them by stream. None starts like a new resource.

        Raises:
            InvalidResource: *position* is too long or cannot be encoded, or the resource is a webhook or a source.
        """
        kind = self.resource.kind
        if not self._traits.has_position:
            raise InvalidResource(f"{kind} has no position to resume from", resource=self.resource.id, field="kind")
        self._position, self._has_own_position = checked_checkpoint(self.resource.id, position), True
        ordered, self._set_checkpoint = self._set_checkpoint, None
        if ordered not in (None, self._position) and ordered == self._owner.checkpoints.newest(self._key, self.token):
            logger.warning(
                "the checkpoint that was set or cleared has no effect, because a hook replaces it with resume_from; "
                "change the position where the hook reads it, such as in your database",
                extra=event("checkpoint.unused", log_fields(self)),
            )

    async def checkpoint(self, value: Json | bytes, *, patience: float = 0.0) -> None:
        """
        Save *value* as this handler's position, and wait until a quorum of nodes has written it to disk.

        The next holder receives the latest checkpoint as `last_checkpoint`. A resource's checkpoint is saved about
        once per `checkpoint_interval`, so this call may take that long. If a newer value replaces this one in the
        meantime, the call returns when the newer one is saved. Cancelling only stops the wait; the value is still
        saved. Use `note_checkpoint` to save without waiting.

        In a callback of a poll with a `{checkpoint}`, this returns at once, and *value* is saved after the last page.
        Other polls and Redis streams save their own position, and ignore *value* with a warning; see `resume_from`.

        Args:
            value: JSON values or bytes, at most 4,096 bytes when encoded (MessagePack).
            patience: How many seconds the value may be delayed to batch it with checkpoints of other resources. A batch
                costs little more than a single checkpoint, so set this on nodes with many handlers.

        Raises:
            Fenced: The hold has ended and *value* wasn't saved. Another node may have resumed from the previous
                checkpoint.
            InvalidResource: *value* is too long or cannot be encoded; nothing was saved.
        """
        # If this is cancelled, the value is still saved: with the release, at the latest.
        waiter: Waiter = asyncio.get_running_loop().create_future()
        self._save(value, patience, waiter)
        await waiter

    def note_checkpoint(self, value: Json | bytes, *, patience: float = 0.0) -> None:
        """
        Save *value* soon, as `checkpoint` does, without waiting for it. Raises `InvalidResource` like `checkpoint`.
        """
        self._save(value, patience)

    @property
    def last_watermark(self) -> float:
        """
        The time up to which the previous holder may have acted after saving `last_checkpoint`, as a Unix timestamp.

        This is the time that its node recorded with `raise_watermark`. It is 0.0 if there is none, or if that holder
        saved a checkpoint during a graceful shutdown. Read it when the handler starts.
        """
        return self._owner.checkpoints.watermark_us(self._key) / 1e6

    async def raise_watermark(self, until: float, *, patience: float = 0.0) -> None:
        """
        Record that this node is about to perform all actions due by *until*, and wait until a quorum has stored that.

        This is for handlers that act on a schedule derived from their checkpoint, such as once a minute. It replaces a
        checkpoint before each action at a fraction of the cost, because one record covers all resources on this node.
        If the node crashes, the next holder receives *until* as `last_watermark`, and can avoid repeating actions that
        may already have happened. The trade-off is that it skips any action that was due by *until* but not performed.
        A handler that shuts down gracefully should save its position instead.

        The watermark only applies to this resource once this holder has saved a checkpoint, so save one first. If the
        call is cancelled, the time may or may not be recorded.

        Args:
            until: When the action is due, as a Unix timestamp. It must not be in the future on this node's clock.
            patience: How many seconds the record may be delayed to batch it with those of other resources.

        Raises:
            Fenced: The hold has ended; don't perform the action.
            InvalidResource: *until* is more than 10 seconds in the future; nothing was recorded.
        """
        if not until <= self._clock.wall() + AHEAD_MAX_S:
            raise InvalidResource(
                f"must be a Unix timestamp that is not in the future, not {until!r}",
                resource=self.resource.id,
                field="until",
            )
        await self._owner.checkpoints.raise_watermark(until, patience)
        if not self.valid:
            raise self._fenced()
        # A handler keeps acting while a release waits for its work.
        self._owner.checkpoints.not_final(self.token)

    def _save(self, value: Json | bytes, patience_s: float, waiter: Waiter | None = None) -> None:
        encoded = checked_checkpoint(self.resource.id, value)
        if self._accepts_checkpoint is None or self._accepts_checkpoint(self, value):
            self._owner.note_checkpoint(encoded, patience_s, waiter)
            self._position = None
        elif waiter is not None:
            if not self.valid:
                raise self._fenced()
            waiter.set_result(None)

    async def publish(
        self,
        topic: str,
        payload: object,
        *,
        event_id: str | None = None,
        to: str | Resource | None = None,
        content_type: str | None = None,
        timeout: float = 10,
    ) -> Publication:
        """
        Publish an event, as `ResourceManager.publish` does, but only while this hold is valid.

        Pass an *event_id* derived from the event's origin (see `pydrm.event_id`), so that the event is published only
        once even if the next holder sees the same data again. *timeout* is in seconds. If the call is cancelled, the
        event may or may not be published.

        Raises:
            Fenced: The hold has ended; nothing was published.
            DrmError: See `ResourceManager.publish`.
        """
        if self._event_store is None or not self.valid:
            raise self._fenced()
        by = Publisher(self.resource.id, 0, self.token)
        return await self._event_store.publishing.publish(
            topic, payload, event_id=event_id, to=to, content_type=content_type, by=by, timeout=timeout
        )

    def _deliveries(self) -> DeliveryAccess:
        """Return an object for accessing this subscription's deliveries. Close it when the handler exits."""
        assert self._event_store is not None, "this hold has no event store"
        return self._event_store.deliveries.access(self.resource.id, self.token)

    async def may_request(self) -> None:
        """
        Wait until the resource's budget and cooldowns allow one more request. Call it before each request.

        Returns immediately if there is no budget and no active cooldown. A group's rate is shared by all nodes, in
        proportion to how many of the group's resources each one holds. A cancelled call doesn't consume any budget.

        Raises:
            Fenced: The hold has ended; don't send the request.
        """
        if self._budget is not None and self._budget.limits:
            await self._budget.may_request()
        if self._own_cooldown is not None:
            await self._own_cooldown.wait(lambda: self.valid, self._waiting)
        if not self.valid:
            raise self._fenced()

    @property
    def limited(self) -> bool:
        """Whether `may_request` may block, because a budget or a cooldown applies to the resource."""
        return self._own_cooldown_s > 0 if self._budget is None else self._budget.limits

    @property
    def held_back(self) -> bool:
        """Whether a cooldown applies to the resource. Check this if time has passed since `may_request`."""
        return self._own_cooldown_s > 0 if self._budget is None else self._budget.in_cooldown

    @property
    def _own_cooldown_s(self) -> float:
        return 0.0 if self._own_cooldown is None else self._own_cooldown.left_s

    def hold_back(self, seconds: float, reason: str = "") -> None:
        """
        Start a cooldown of *seconds* for the resource's group, for example after HTTP 429 with Retry-After.

        Until the cooldown ends, no resource in the group is opened, and `may_request` blocks. Open connections aren't
        affected. The cooldown applies on this node immediately, and on other nodes once it is replicated. It lasts at
        most one day. *reason* is shown in the status and in logs.

        Set the resource's `budget` field to name its group. Without that field, a resource that has its own credentials
        waits alone, and a resource of a built-in kind stops the other resources of its host for at most a minute. If
        the resource has no group at all, as is the default for a custom kind, only this hold's `may_request` waits.
        """
        if self._budget is not None:
            self._budget.start_cooldown(seconds, self._without_registered(reason))
        elif seconds:
            self._own_cooldown = self._own_cooldown or OwnCooldown(self._clock)
            self._own_cooldown.extend(seconds, self._without_registered(reason), log_fields(self))

    # The built-in kinds tell the limiter what their third party has done with the next five methods. `_lost` is about
    # an open connection, `_answered` about an outage, and `_succeeded` about a rate limit. `_failed` takes any failed
    # attempt. For a rate limit, it calls `hold_back` if the response has a delay, and `_refused` if it has none.

    def _lost(self) -> None:
        """
        Record that the third party dropped an open connection.

        If it drops many at once, the reconnects are spread over a few seconds.
        """
        if self._budget is not None:
            self._budget.lost()

    def _answered(self) -> None:
        """
        Record that the third party is known to be healthy. Call this right before `ready`.

        After an outage, its other resources are then retried immediately instead of a few seconds later.
        """
        if self._budget is not None:
            self._budget.record_healthy()

    def _succeeded(self, begun_at: float | None = None) -> None:
        """
        Record that the third party accepted a request, which shows that a rate limit doesn't apply to everybody.

        Pass the time at which the request began, unless it has only opened a stream.
        """
        self._attempts.responded()
        if self._budget is not None:
            self._budget.succeeded()
            if begun_at is not None:
                self._budget.worked(begun_at)

    def _failed(self, attempt: FailedAttempt) -> float | None:
        """Record *attempt*. If it is a rate limit, start a cooldown and return the seconds until the next attempt."""
        self._attempts.ended(attempt)
        self._owner.explain(attempt)
        if attempt.retry_after_s == 0:
            return self._refused(attempt.detail, spares_others=attempt.is_overload)
        if (seconds := attempt.retry_after_s) is not None:
            if attempt.doubtful_s and self._budget is not None:
                # A server that keeps rejecting has probably meant the longer delay.
                seconds = max(seconds, min(2 * self._budget.last_cooldown_s, attempt.doubtful_s))
            if self._budget is not None:
                self.hold_back(seconds, attempt.detail)
            self._attempts.postpone(seconds)
        return seconds

    def _refused(self, reason: str, *, spares_others: bool = False) -> float | None:
        """
        Start a cooldown for a third party that didn't specify a delay, and return the seconds until the next attempt.

        Return None if cooldowns don't apply to the resource. With *spares_others*, only this resource backs off if
        another one is open at the same third party, because one host may run many services.
        """
        return (
            self._budget.start_cooldown(None, reason, spares_others=spares_others) if self._budget is not None else None
        )

    def on_send(self, sender: Sender | None) -> None:
        """
        Register *sender* to handle `drm.send` calls for this resource from any node. Pass None to unregister it.

        The registration lasts until this run of the handler ends. *sender* is called on the application's event loop
        while the hold is valid, possibly concurrently. It must return once the data has left this process. To reject
        the data before sending any of it, raise `Temporary` or `Permanent`. After any other exception, it is unknown
        whether the data was sent.

        The caller receives the result of *sender* as `Delivered.reply`. *sender* is cancelled at the caller's timeout,
        or when this run of the handler ends. A graceful release first waits for it, within `drain_timeout`.

        A resource can have 256 pending sends from other nodes, or fewer while other resources have many. Further sends
        wait, and fail as `unsent` at their timeout.
        """
        self._sender, self._has_built_in_sender = sender, False

    def _on_send_built_in(self, sender: Sender) -> None:
        """
        Like `on_send`, for a *sender* that only writes to a guarded socket and runs none of the application's code.
        """
        self._sender, self._has_built_in_sender = sender, True

    def wrap_send(self, wrapper: Sender) -> None:
        """
        Pass `drm.send` calls to the async function *wrapper*, which sends the data and may wait for a response.

        Call this in `on_assigned` or `on_connect` to get replies from a built-in kind. *wrapper* sends with `send`, or
        on the hook's socket. It lasts as long as the hold, until the next call. The rules of `on_send` apply.
        """
        self._send_wrapper = wrapper

    @property
    def sends(self) -> bool:
        """Whether the handler currently accepts data to send."""
        return self._sender is not None

    async def send(self, data: str | bytes) -> Any:
        """
        Send *data* through the handler. Return its result once *data* has left this process, if the hold is valid.

        If the call is cancelled, the data may or may not have been sent.

        Raises:
            Fenced: The hold had already ended and nothing was sent, or it ended during the call and *data* may have
                been sent.
            Permanent, Temporary: The handler doesn't support sending, or can't send right now; nothing was sent.
        """
        return await self._send(self._sender, data)

    @property
    def _is_sender_built_in(self) -> bool:
        """Whether `_send_for_caller` runs none of the application's code."""
        return self._send_wrapper is None and self._has_built_in_sender

    async def _send_for_caller(self, data: str | bytes) -> Any:
        """Handle a `drm.send` call: like `send`, but through the function given to `wrap_send`, if any."""
        return await (self._send(self._send_wrapper, data) if self._send_wrapper else self.send(data))

    async def _send(self, sender: Sender | None, data: str | bytes) -> Any:
        if not self.valid:
            raise Fenced(f"resource {self.resource.id!r} is no longer held under token {self.token}; nothing was sent")
        feed = self._calls.feed
        if sender is None and self._calls.buffer.waiting and feed is NO_FEED:
            raise Temporary("the resource is reconnecting")
        if sender is None:
            remedy = "; it must call hold.on_send first" if feed.HAS_HANDLER else ""
            raise Permanent(f"the handler of resource {self.resource.id!r} does not send{remedy}")
        try:
            result = await feed.run_handler_code(sender(data))
        except Exception as error:
            # A custom handler may be waiting for the callback, and so cannot notice that its connection is lost.
            is_broken = feed.HAS_HANDLER and not isinstance(error, HandlerError)
            if (is_broken or not self._is_connected) and (lost := lost_sends.get()) is not None:
                lost.append((self.token, error))
            raise
        note_send()
        if not self.valid:
            raise Fenced(f"the hold of resource {self.resource.id!r} ended while sending; the data may have been sent")
        return result

    def on_reconnect(self, reconnector: Reconnector) -> None:
        """
        Register *reconnector* to be called with a reason when `drm.reconnect` requests a new connection.

        *reconnector* must make the handler close its connection and raise `Reconnect(reason)`. It may be async, and
        must not block. The registration lasts until this run of the handler ends.

        Without a reconnector, or if it raises an exception, the handler is cancelled as in a planned move, and
        restarted.
        """
        self._connected(_Replaceable(reconnector))

    def before_close(self, function: Callable[[], Awaitable[object]]) -> None:
        """
        Register the async *function* to be awaited before the handler is cancelled for a planned close.

        Use it to let running work finish before a move, a stop, a pause, a removal, a changed definition, or a
        `reconnect` that restarts the handler. The handler keeps running meanwhile, and the next holder waits.

        With the default settings, *function* has 5 seconds, or between 1.8 and 5 seconds if the node is stopping. See
        docs/reference/callbacks.md for how to change that. *function* is cancelled when its time is up, or when the
        handler exits. An exception is only logged.

        A node that is losing its lease skips *function*, or cancels it together with the handler. If *function* ignores
        its cancellation, the resource is `stuck`, and a lost lease may end the process.

        The registration replaces the previous one, and lasts until this run of the handler ends.

        Raises:
            TypeError: *function* is a plain `def`, or requires arguments. A lambda may return an awaitable.
        """
        self._before_close = _checked_function(function)

    def _connected(self, connection: Connection | None) -> None:
        """Set the handler's current connection, or clear it with None."""
        self._connection = connection

    @property
    def _is_connected(self) -> bool:
        """False if the connection is known to be lost. The handler may not notice while a callback is running."""
        return self._connection is None or self._connection.is_open

    @property
    def reconnects(self) -> bool:
        """Whether the handler has a connection that it can replace."""
        return self._connection is not None

    def reconnect(self, why: str = "") -> Any:
        """
        Ask the handler to open a new connection. *why* is shown in the status and in logs.

        If the function given to `on_reconnect` is async, await the result.

        Raises:
            Permanent: The handler has no connection that it can replace.
        """
        if self._connection is None:
            raise Permanent(f"the handler of resource {self.resource.id!r} has no connection that it can replace")
        self._attempts.replaced()
        result = self._connection.reconnect(why)
        return self._calls.feed.run_handler_code(result) if asyncio.iscoroutine(result) else result

    def _call_begins(self) -> None:
        """Record that an application callback is running for this resource. Call `_call_ends` when it returns."""
        self._fence.called(self.token, self.resource.id)

    def _may_call(self) -> None:
        """
        Call `_call_begins` and check that the hold is valid. Use this right before calling application code.

        Raises:
            Fenced: The hold has ended; don't run the callback.
        """
        self._call_begins()
        # Earlier code may have blocked the loop past the lease deadline, so that this task couldn't be cancelled.
        if not self.valid:
            self._call_ends()
            raise self._fenced()

    def _call_ends(self) -> None:
        """Record that the callback has returned."""
        self._fence.returned(self.token)

    def guard(self, sock: socket.socket, *, shared: bool = False) -> None:
        """
        Register *sock* to be force-closed when the lease expires. Call this for every new socket, before connecting.

        The socket is shut down from a separate thread, even if the application's event loop is blocked. The handler
        must still close its own sockets. A closed socket is assumed to be disconnected, so if a library holds a
        duplicate of its file descriptor, close that too before awaiting anything else. On Linux, the connection stays
        guarded after `ssl.SSLContext.wrap_socket`. This method may be called from any thread.

        Args:
            shared: Whether several holds on this node use *sock*. If so, it is shut down when the node's lease expires,
                but not when this hold ends.

        Raises:
            Fenced: The hold has ended; don't connect.
        """
        # The socket is registered before the lease is checked. Otherwise the lease could end in between, and the socket
        # would stay open.
        registered = self._fence.register(SHARED if shared else self.token, self.incarnation, sock)
        if not registered or not self.valid:
            raise self._fenced()

    async def _wait_for_threads(self, jobs: Sequence[Future[Any]]) -> None:
        """
        Wait until *jobs* have finished, even if the task is cancelled meanwhile. The cancellation is raised afterwards.

        The wait ends early once the lease has ended, since no other node waits any longer and the event loop must be
        able to stop. An unguarded handler instead stays in the fence, so that the watchdog exits the process.

        A call of `deliver` is cancelled as soon as the delivery has ended, which then waits for the callback's thread.
        """
        cancelled: asyncio.CancelledError | None = None
        polls = 0
        self._fence.thread_waits += 1
        try:
            while not all(job.done() for job in jobs) and polls < _THREAD_POLLS_AFTER_LEASE:
                if self._calls.feed.adopt_threads(jobs):
                    raise cancelled or asyncio.CancelledError()
                try:
                    await self._clock.sleep(_THREAD_POLL_S)
                except asyncio.CancelledError as error:
                    cancelled = error
                if not self.valid:
                    self._cut()  # again, because a socket may have connected after it was shut down
                has_lease = self._lease.valid(self._clock.now()) and self._lease.incarnation == self.incarnation
                polls = 0 if has_lease or self._fence.needs_exit(self.token) else polls + 1
        finally:
            self._fence.thread_waits -= 1
        if cancelled is not None:
            raise cancelled

    def _revoke(self) -> None:
        """End this hold permanently and shut down its guarded sockets."""
        self._revoked = True
        self._send_wrapper = self._threads = None
        self._cut()
        self._calls.feed.close()
        self._calls.buffer.stop()

    def _cut(self) -> None:
        """Shut down the guarded sockets and clear the connection. The hold may remain valid."""
        self._fence.force_close(self.token)
        self._sender = self._connection = self._before_close = None


def checked_count(count: object) -> int:
    """Return *count*, or raise as `Hold.note_loss` does."""
    if not isinstance(count, int):
        raise TypeError(f"count must be a number of messages, not {type(count).__name__}")
    if count < 0:
        raise ValueError(f"count must not be negative, but is {count}")
    return count


def _checked_function(function: Callable[[], Awaitable[object]]) -> Callable[[], Awaitable[object]]:
    """Return *function*, or raise as `Hold.before_close` does. Otherwise a mistake would only show in a deploy."""
    if not callable(function):
        raise TypeError(f"before_close needs an async function, not {type(function).__name__}; don't call it")
    name = getattr(function, "__name__", type(function).__name__)
    forms = (function, inspect.unwrap(function), type(function).__call__)
    if name != "<lambda>" and not any(map(inspect.iscoroutinefunction, forms)):
        raise TypeError(f"before_close needs an async function, because {name} would run on the event loop")
    try:
        # Evaluating the annotations would fail for a name that is only imported for type checkers.
        signature = inspect.signature(function, follow_wrapped=False, annotation_format=Format.STRING)
    except TypeError, ValueError:
        return function  # a compiled function may have no signature, and `"A" | None` fails in any format
    try:
        signature.bind()
    except TypeError as error:
        raise TypeError(f"before_close calls {name} without arguments: {error}") from None
    return function


def log_fields(hold: Hold) -> dict[str, object]:
    """Return the resource, fencing token and node of *hold*, for a logger's `extra` argument."""
    return {"resource": hold.resource.id, "token": hold.token, "node": hold.node}
