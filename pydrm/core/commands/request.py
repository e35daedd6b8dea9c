"""
`Request`: a command as the log carries it; and `Command`, the base class of all commands.

A command that comes with a `RequestId` takes effect once, however often it is delivered. Form, Join, Renew, Expire,
Place, EndQuarantine, EndHoldback, EndHour, ForgetNode, Even, Trust and the commands about voters, protocol and recovery
need no id: each names the state that its proposer saw, and is refused if that has changed. Neither does a HoldBack of
the leader, which repeats an earlier one.
"""

from __future__ import annotations

import msgspec


class Command(msgspec.Struct, frozen=True, gc=False):
    """Base class of all commands. Each has a row in `core.command_table`."""


class RequestId(msgspec.Struct, frozen=True, gc=False):
    """
    Makes a command take effect once.

    Attributes:
        floor: The lowest sequence that the client still waits for. Answers to lower ones can be forgotten.
    """

    node: str
    incarnation: int
    sequence: int
    floor: int


class Request(msgspec.Struct, frozen=True, gc=False):
    """A command as the log carries it."""

    command: Command
    id: RequestId | None = None
