"""
The base class of all commands, and the request that wraps a command in the Raft log.

A command with a `RequestId` takes effect once, however often it is delivered. Form, Join, Renew, Expire, Place,
EndQuarantine, EndHoldback, EndHour, ForgetNode, Even, Trust and the voter, protocol and recovery commands need no id:
each identifies the state that its proposer saw, and is rejected if that has changed. The leader's HoldBack needs none
either, because it repeats an earlier one.
"""

import msgspec


class Command(msgspec.Struct, frozen=True, gc=False):
    """Base class of all commands. Each has a row in `core.command_table`."""


class RequestId(msgspec.Struct, frozen=True, gc=False):
    """
    Identifies a request, for deduplication.

    Attributes:
        floor: The lowest sequence number that the client is still waiting for. Earlier responses can be discarded.
    """

    node: str
    incarnation: int
    sequence: int
    floor: int


class Request(msgspec.Struct, frozen=True, gc=False):
    """A command and its optional id, as stored in the Raft log."""

    command: Command
    id: RequestId | None = None
