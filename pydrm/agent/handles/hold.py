"""
`Hold`: a handler's view of one assignment.

A hold is valid or not by the lease's deadline and the clock, read each time. There is no flag, because the loop could
be late to clear it after the lease has ended.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import msgspec

from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.events.deliveries import DeliveryAccess
from pydrm.agent.events.publishing import Publication
from pydrm.agent.handles.services import GroupBudget, HoldOwner, LedgerAccess
from pydrm.agent.lease.fence import SHARED, Fence
from pydrm.agent.lease.lease import Lease
from pydrm.core.codec import decode_checkpoint, encode_checkpoint
from pydrm.core.commands.ledger import Publisher
from pydrm.core.state.records.assignments import AssignmentKey, Condition
from pydrm.core.state.records.checkpoints import CHECKPOINT_BYTES_MAX
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import Fenced, InvalidResource, Permanent
from pydrm.system.clock import Clock

Sender = Callable[[str | bytes], Awaitable[None]]
Reconnector = Callable[[str], None]
# Connects to an address and disconnects without sending anything. Raises OSError.
Probe = Callable[[], Awaitable[None]]

# How far in the future the time of `raise_watermark` may lie: the clock may have been set back meanwhile.
AHEAD_MAX_S = 10.0


class Connection(Protocol):
    """A connection to a third party that serves one resource."""

    @property
    def is_open(self) -> bool: ...

    def reconnect(self, why: str) -> None:
        """Close it and have another one opened, once. *why* is shown."""


class _Replaceable(msgspec.Struct, frozen=True):
    """The connection of a handler of the app's, which alone knows it."""

    reconnect: Reconnector
    is_open: bool = True


class Hold:
    """
    One assignment of a resource to this node, under one fencing token. Use it on the app's loop only.

    Attributes:
        resource: The definition to hold.
        token: The fencing token. No later assignment of this resource has a lower one.
        node: This node's name.
        stays: Set it while another node could do no better, such as while the third party has asked for a pause. The
            resource is then not moved because of how long it has been retrying. Call `retrying` after clearing it.
    """

    __slots__ = (
        "_budget",
        "_clock",
        "_connection",
        "_fence",
        "_lease",
        "_ledger",
        "_owner",
        "_revoked",
        "_sender",
        "incarnation",
        "node",
        "probe",
        "resource",
        "stays",
        "token",
        "untested",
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
        ledger: LedgerAccess | None = None,
        budget: GroupBudget | None = None,
    ) -> None:
        self.resource = resource
        self.token = token
        self.node = node
        self.incarnation = incarnation
        self.stays = False
        # Internal. Repeats the last connection attempt, unless it succeeded.
        self.probe: Probe | None = None
        # Internal. Whether `ready` was called before any response from the third party.
        self.untested = False
        self._lease = lease
        self._fence = fence
        self._clock = clock
        self._owner = owner
        self._ledger = ledger
        self._budget = budget
        self._sender: Sender | None = None
        self._connection: Connection | None = None
        self._revoked = False

    @property
    def valid(self) -> bool:
        """
        Whether this node holds the resource right now. Ask again at each point of use.

        When the assignment is over, its hold never becomes valid again. If only the lease ended, and is renewed in
        time, the resource is opened again with a new hold.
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
            detail: A remark for people, such as a restriction under which the resource works. It is shown with the
                condition.
        """
        self._owner.report(Condition.OPEN, detail)

    def retrying(self, detail: str) -> None:
        """
        Report the resource as down and being opened again. For handlers that reconnect without ending.

        Unless `ready` follows within 20 seconds, another node tries; see `give_up_after` and `stays`.
        """
        self._owner.report(Condition.RETRYING, detail)

    def _fenced(self) -> Fenced:
        return Fenced(f"resource {self.resource.id!r} is no longer held by {self.node!r} under token {self.token}")

    @property
    def _key(self) -> AssignmentKey:
        return (self.resource.id, 0)

    @property
    def last_checkpoint(self) -> Any:
        """
        The checkpoint that was saved last for this resource, by this holder or an earlier one; None if there is none.
        """
        newest = self._owner.checkpoints.newest(self._key, self.token)
        return decode_checkpoint(newest) if newest is not None else None

    async def checkpoint(self, value: Json | bytes, *, patience: float = 0.0) -> None:
        """
        Save *value* as the position that this handler has reached; return when a majority of nodes has it on disk.

        The next holder gets the newest checkpoint as `last_checkpoint`. One resource's checkpoint is saved at most once
        in `checkpoint_interval`, so this call may take that long. If a newer value replaces this one meanwhile, the
        call returns when the newer one is saved. Cancelling ends only the wait: the value is saved all the same.
        `note_checkpoint` does not wait.

        Args:
            value: JSON values or bytes, at most 4,096 bytes when encoded (MessagePack).
            patience: How many seconds the value may wait for checkpoints of other resources. One command for many costs
                little more than one for a single checkpoint, so a node with many handlers should not save each at once.

        Raises:
            Fenced: This hold is over and *value* is not saved. Another node may have gone on from the checkpoint
                before.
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
        Until when the holder that saved `last_checkpoint` may have acted since then, in seconds since the epoch.

        It is the time that the node of that holder had recorded with `raise_watermark`. 0.0 if there is none, or if the
        holder noted a checkpoint while it ended in good order. Read it when the handler begins.
        """
        return self._owner.checkpoints.watermark_us(self._key) / 1e6

    async def raise_watermark(self, until: float, *, patience: float = 0.0) -> None:
        """
        Record that this node is about to act on everything that is due by *until*; return when a majority has it on
        disk.

        For handlers that act at times which follow from their checkpoint, such as once a minute. It replaces a
        checkpoint before each act, at a fraction of the cost, because one record counts for all resources of this node.
        If the node dies, the next holder gets *until* as `last_watermark`. It knows then what may have been done
        already, and does not do it twice. In turn it leaves out an act that was due by *until* and not done yet. A
        handler that ends in good order saves its position instead.

        It counts for this resource only if this holder has saved a checkpoint: save one first. Cancelling leaves the
        time recorded or not.

        Args:
            until: When the act is due, in seconds since the epoch: now or earlier, by this node's clock.
            patience: How many seconds the record may wait for those of other resources.

        Raises:
            Fenced: This hold is over; do not act.
            InvalidResource: *until* lies more than 10 seconds in the future; nothing was recorded.
        """
        if not until <= self._clock.wall() + AHEAD_MAX_S:
            raise InvalidResource(
                f"must be a time that is due now, in seconds since the epoch, not {until!r}",
                resource=self.resource.id,
                field="until",
            )
        await self._owner.checkpoints.raise_watermark(until, patience)
        if not self.valid:
            raise self._fenced()

    def _save(self, value: Json | bytes, patience_s: float, waiter: Waiter | None = None) -> None:
        try:
            encoded = encode_checkpoint(value)
        except (TypeError, UnicodeEncodeError, OverflowError) as error:
            raise InvalidResource(
                f"must be JSON values or bytes: {error}", resource=self.resource.id, field="checkpoint"
            ) from None
        if len(encoded) > CHECKPOINT_BYTES_MAX:
            raise InvalidResource(
                f"is {len(encoded)} bytes, more than {CHECKPOINT_BYTES_MAX}; save a position, not the data",
                resource=self.resource.id,
                field="checkpoint",
            )
        self._owner.note_checkpoint(encoded, patience_s, waiter)

    async def publish(
        self, topic: str, payload: bytes | str | Json, *, event_id: str | None = None, timeout: float = 10
    ) -> Publication:
        """
        Publish an event, as `ResourceManager.publish` does, but only while this hold is valid.

        Give an *event_id* that follows from the origin of the event (see `pydrm.event_id`). Then the event is published
        once, even if the next holder comes upon the same data again. *timeout* is in seconds. After cancelling, the
        event may be published or not.

        Raises:
            Fenced: This hold is over; nothing was published.
            DrmError: As `ResourceManager.publish`.
        """
        if self._ledger is None or not self.valid:
            raise self._fenced()
        by = Publisher(self.resource.id, 0, self.token)
        return await self._ledger.publishing.publish(topic, payload, event_id=event_id, by=by, timeout=timeout)

    def deliveries(self) -> DeliveryAccess:
        """
        Return an object for accessing this subscription's deliveries. Close it when the handler exits.

        :meta private:
        """
        assert self._ledger is not None, "this hold has no ledger"
        return self._ledger.deliveries.access(self.resource.id, self.token)

    desk = deliveries  # the released name

    async def may_request(self) -> None:
        """
        Wait until the budget of the resource's group allows one more request. Call it before each request.

        Returns at once if the group has no budget and is not held back. All nodes share the rate: each gets a part of
        it in proportion to how many of the group's resources it holds. Cancelling uses up nothing.

        Raises:
            Fenced: This hold is over; send nothing.
        """
        if self._budget is not None and self._budget.limits:
            await self._budget.may_request()
        if not self.valid:
            raise self._fenced()

    @property
    def limited(self) -> bool:
        """Whether `may_request` may have to wait, because the resource's group has a budget or is held back."""
        return self._budget is not None and self._budget.limits

    @property
    def held_back(self) -> bool:
        """Whether the resource's group is held back now. Ask again if time has passed since `may_request`."""
        return self._budget is not None and self._budget.held_back

    def hold_back(self, seconds: float, reason: str = "") -> None:
        """
        Hold the resource's group back for *seconds*, a day at most, because the third party asked for it (HTTP 429,
        Retry-After).

        Until the time is over, nothing is opened for the group and `may_request` does not return: on this node from now
        on, on all others as soon as they have applied it. Open connections stay. Does nothing for a resource without
        a group. *reason* is shown to people.
        """
        if self._budget is not None:
            self._budget.hold_back(seconds, reason)

    def lost(self) -> None:
        """
        Record that the third party dropped an open connection.

        If it drops many at once, the reconnects are spread over a few seconds.

        :meta private:
        """
        if self._budget is not None:
            self._budget.lost()

    def answered(self) -> None:
        """
        Record that the third party is known to be healthy. Call this right before `ready`.

        After an outage, its other resources are then retried immediately instead of a few seconds later.

        :meta private:
        """
        if self._budget is not None:
            self._budget.answered()

    def refused(self, reason: str, *, spares_others: bool = False) -> float | None:
        """
        Start a cooldown for a third party that didn't specify a delay, and return the seconds until the next attempt.

        Return None if cooldowns don't apply to the resource. With *spares_others*, only this resource backs off if
        another one is open at the same third party, because one host may run many services.

        :meta private:
        """
        return self._budget.hold_back(None, reason, spares_others=spares_others) if self._budget is not None else None

    def on_send(self, sender: Sender | None) -> None:
        """
        Have *sender* send the data of `drm.send` for this resource, from whichever node it is called; None: send no
        more.

        It is in force until this run of the handler ends. *sender* is called on the app's loop while the hold is valid,
        possibly several times at once. It must return when the data has left this process. To refuse before anything
        has left, it raises `Temporary` or `Permanent`. After any other error it is unknown whether the data has left.
        """
        self._sender = sender

    @property
    def sends(self) -> bool:
        """Whether the handler takes data to send now."""
        return self._sender is not None

    async def send(self, data: str | bytes) -> None:
        """
        Send *data* through the handler; return when it has left this process and the hold is still valid.

        After cancelling, the data may have left or not.

        Raises:
            Fenced: The hold was over, and nothing was sent; or it ended meanwhile, and it is unknown whether *data* has
                left.
            Permanent, Temporary: The handler does not send, or not now; nothing was sent.
        """
        if not self.valid:
            raise Fenced(f"resource {self.resource.id!r} is no longer held under token {self.token}; nothing was sent")
        if self._sender is None:
            raise Permanent(f"the handler of resource {self.resource.id!r} does not send")
        await self._sender(data)
        if not self.valid:
            raise Fenced(
                f"the hold of resource {self.resource.id!r} ended meanwhile; the data may have been sent or not"
            )

    def on_reconnect(self, reconnector: Reconnector) -> None:
        """
        Have *reconnector* called with a reason when `drm.reconnect` asks for another connection.

        It is in force until this run of the handler ends. It must return at once, and have the handler close its
        connection and raise `Reconnect(reason)`.
        """
        self.connected(_Replaceable(reconnector))

    def connected(self, connection: Connection | None) -> None:
        """
        Set the handler's current connection, or clear it with None.

        :meta private:
        """
        self._connection = connection

    @property
    def is_connected(self) -> bool:
        """
        False if the connection is known to be lost. The handler may not notice while a callback is running.

        :meta private:
        """
        return self._connection is None or self._connection.is_open

    @property
    def reconnects(self) -> bool:
        """Whether the handler has a connection that it can replace."""
        return self._connection is not None

    def reconnect(self, why: str = "") -> None:
        """
        Have the handler open another connection. *why* is shown to people.

        Raises:
            Permanent: The handler has no connection that it can replace.
        """
        if self._connection is None:
            raise Permanent(f"the handler of resource {self.resource.id!r} has no connection that it can replace")
        self._connection.reconnect(why)

    def call_begins(self) -> None:
        """
        Record that an application callback is running for this resource. Call `call_ends` when it returns.

        :meta private:
        """
        self._fence.called(self.token, self.resource.id)

    def may_call(self) -> None:
        """
        Call `call_begins` and check that the hold is valid. Use this right before calling application code.

        Raises:
            Fenced: The hold has ended; don't run the callback.

        :meta private:
        """
        self.call_begins()
        # What ran before may have blocked the loop until the lease was over. Then nothing could cancel this task.
        if not self.valid:
            self.call_ends()
            raise self._fenced()

    def call_ends(self) -> None:
        """
        Record that the callback has returned.

        :meta private:
        """
        self._fence.returned(self.token)

    def guard(self, sock: socket.socket, *, shared: bool = False) -> None:
        """
        Have *sock* shut by force when the lease ends. Call it before connecting, and again for each new socket.

        That happens on a thread of its own, even if the app's loop is blocked. The handler still closes its own
        sockets. A socket that is closed counts as cut. So if a library has another descriptor of it, close that one too
        before anything else is awaited.

        Args:
            shared: Several holds of this node use *sock*. It is shut when the lease of the node ends, and not when this
                hold does.

        Raises:
            Fenced: This hold is over; do not connect.
        """
        # Registered before the check. In the other order the lease could end in between, and *sock* would stay open.
        registered = self._fence.register(SHARED if shared else self.token, self.incarnation, sock)
        if not registered or not self.valid:
            raise self._fenced()

    def revoke(self) -> None:
        """
        End this hold permanently and shut down its guarded sockets.

        :meta private:
        """
        self._revoked = True
        self.cut()

    def cut(self) -> None:
        """
        Shut down the guarded sockets and clear the connection. The hold may remain valid.

        :meta private:
        """
        self._fence.cut(self.token)
        self._sender = self._connection = None
