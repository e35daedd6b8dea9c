"""
The commands in which a node reports on its handles; `decide.handles`, `decide.checkpoints` and
`decide.parking` decide about them.
"""

from __future__ import annotations

import msgspec

from pydrm.core.commands.request import Command
from pydrm.core.state.records.assignments import Condition


class HandleRef(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    Names one handle, by its assignment and the token that it was opened under.

    Attributes:
        checkpoint: In a Release: the last checkpoint that the handler made, if it is not saved yet.
        parting: In a Release: whether the handler made that checkpoint when it was asked to end. Then it is complete,
            and the node's watermark is not needed beside it.
    """

    resource: str
    slot: int
    token: int
    checkpoint: bytes = b""
    parting: bool = False


class Release(Command, frozen=True):
    """Report that the node has none of these handles any more, and will never open one under their tokens."""

    node: str
    incarnation: int
    handles: tuple[HandleRef, ...]


class HandleReport(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    The condition of one handle.

    Attributes:
        next_try_ms: As in `Holder`.
        proven: Whether it has been open for so long that earlier failures on other nodes can be forgotten.
    """

    resource: str
    slot: int
    token: int
    condition: Condition
    detail: str = ""
    next_try_ms: int = 0
    proven: bool = False


class Report(Command, frozen=True):
    """Report the condition of some of the node's handles."""

    node: str
    incarnation: int
    reports: tuple[HandleReport, ...]


class Failure(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    Names a handle that could not be opened.

    Attributes:
        reason: The last error in words. Once histories are kept, a second line tells of all failures in a row.
        failing_s: For how long it has been failing, if that is why it is given up; since protocol 3. Then it is not
            quarantined: if no other node is left to try, it stays. 0: it has failed too many times.
    """

    resource: str
    slot: int
    token: int
    reason: str
    failing_s: int = 0


class GiveUp(Command, frozen=True):
    """
    Ask that another node tries these resources, because the holder cannot open them.

    A resource that every node has given up is quarantined.

    Attributes:
        quarantine_ms: How long a quarantine lasts, in milliseconds.
    """

    node: str
    incarnation: int
    failures: tuple[Failure, ...]
    quarantine_ms: int


class Save(msgspec.Struct, frozen=True, gc=False):
    """One checkpoint; *value* has at most `CHECKPOINT_BYTES_MAX` bytes."""

    resource: str
    slot: int
    token: int
    value: bytes


class SaveCheckpoints(Command, frozen=True):
    """Save the checkpoints of some handlers. `Done.missing` names the tokens that are over."""

    node: str
    incarnation: int
    saves: tuple[Save, ...]


class RaiseWatermark(Command, frozen=True):
    """Record that the node is about to act on everything due by *until_us*, for each resource that it holds."""

    node: str
    incarnation: int
    until_us: int
