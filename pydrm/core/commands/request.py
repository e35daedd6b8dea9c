"""
`Request`: a command as the log carries it; and `Command`, the union of all commands.

A command that comes with a `RequestId` takes effect once, however often it is delivered. Form, Join, Renew, Expire,
Place, EndQuarantine, EndHoldback, EndHour, ForgetNode, Even, Trust and the commands about voters, protocol and recovery
need no id: each names the state that its proposer saw, and is refused if that has changed. Neither does a HoldBack of
the leader, which repeats an earlier one.
"""

from __future__ import annotations

import msgspec

from pydrm.core.commands.budgets import EndHoldback, EndHour, HoldBack, ReturnPermits, SetBudget, TakePermits
from pydrm.core.commands.handles import GiveUp, RaiseWatermark, Release, Report, SaveCheckpoints
from pydrm.core.commands.ledger import (
    ClaimDeliveries,
    ForgetPublished,
    Publish,
    ReplayDeliveries,
    SettleDeliveries,
)
from pydrm.core.commands.nodes import (
    Assess,
    Cordon,
    Describe,
    Drain,
    Even,
    Expire,
    ForgetNode,
    Join,
    Renew,
    Resign,
    Trust,
    Uncordon,
)
from pydrm.core.commands.resources import (
    AddResources,
    EndQuarantine,
    ForceRelease,
    Move,
    PauseResources,
    Place,
    RemoveResources,
    ResumeResources,
)
from pydrm.core.commands.settings import (
    AddVoter,
    ChangeSettings,
    ConfirmLog,
    EndRecovery,
    Form,
    RaiseProtocol,
    RemoveVoter,
)

Command = (
    Form
    | Join
    | Renew
    | Expire
    | Drain
    | Resign
    | AddResources
    | RemoveResources
    | Release
    | Report
    | ForceRelease
    | Place
    | AddVoter
    | RemoveVoter
    | ConfirmLog
    | RaiseProtocol
    | EndRecovery
    | SaveCheckpoints
    | RaiseWatermark
    | PauseResources
    | ResumeResources
    | GiveUp
    | EndQuarantine
    | Publish
    | ClaimDeliveries
    | SettleDeliveries
    | ReplayDeliveries
    | ForgetPublished
    | SetBudget
    | TakePermits
    | ReturnPermits
    | HoldBack
    | EndHoldback
    | EndHour
    | ForgetNode
    | ChangeSettings
    | Even
    | Trust
    | Cordon
    | Describe
    | Uncordon
    | Move
    | Assess
)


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
