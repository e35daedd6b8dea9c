"""No command has an effect under a stale fencing token or incarnation. The command table says which to test."""

from collections.abc import Callable

import pytest
from msgspec import inspect
from msgspec.structs import replace

from pydrm.core.command_table import COMMANDS
from pydrm.core.commands.budgets import HoldBack, Return, ReturnPermits, Take, TakePermits
from pydrm.core.commands.event_store import (
    Claim,
    ClaimDeliveries,
    Publish,
    Publisher,
    PublishTo,
    SettleDeliveries,
    Settlement,
    Verdict,
)
from pydrm.core.commands.handles import (
    Blame,
    Failure,
    GiveUp,
    HandleRef,
    HandleReport,
    HandOverMessages,
    Postpone,
    RaiseWatermark,
    Release,
    Report,
    Save,
    SaveCheckpoints,
    TakeMessages,
)
from pydrm.core.commands.nodes import Assess, Describe, Drain, Expire, ForgetNode, Renew, Resign
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import (
    AddResources,
    ForceRelease,
    MarkDeleted,
    MarkMisdirected,
    MarkUnlisted,
    Move,
    PauseResources,
    RemoveResources,
    TakeOver,
    WantedResource,
)
from pydrm.core.commands.settings import AddVoter
from pydrm.core.state.records.assignments import Condition, Holder
from pydrm.core.state.records.definitions import SOURCE_PREFIX, Definition
from pydrm.core.state.records.message_chunks import PackedMessages
from tests.core.build import LEASE_TTL_MS, define
from tests.core.timed_cluster import timed_cluster

KINDS = (f"{SOURCE_PREFIX}list", "websocket")


class Scenario:
    """Node a holds "r", which is both a source and a subscription. It has a permit and one of two events."""

    def __init__(self) -> None:
        self.machine = machine = timed_cluster(2)
        machine.limit("g", connections=10)
        machine.do(AddResources((Definition("r", f"{SOURCE_PREFIX}list", b"", topics=("t",)),)))
        self.move("a")
        self.old_incarnation = machine.incarnation("a")
        machine.restart("a")
        self.former = {}
        for node in "ab":
            self.former[node] = self.move(node)
        self.holder = holder = self.move("a")
        machine.do(AddResources((define("listed"),), source=HandleRef("r", 0, holder.token)))
        for id in ("e1", "e2"):
            machine.do(Publish(id, "t", b"", "text/plain"))
        self.claimed, self.unclaimed = sorted(machine.state.event_store.events)
        machine.do(ClaimDeliveries("a", holder.incarnation, (Claim("r", 0, holder.token, self.claimed, 1),)))
        assert machine.take("r") == ["r"]
        self.permitted = machine.claim("r").permitted
        self.count = machine.state.nodes["a"].count

    def move(self, node: str) -> Holder:
        self.machine.do(Move("r", node))
        self.machine.settle()
        assert self.machine.holder("r") == node
        return self.machine.claim("r")

    def has_effect(self, command: type[Command], holder: Holder) -> bool:
        if command is Postpone:  # it needs a move that has begun
            self.machine.drain("a")
        if command is MarkUnlisted:  # it needs a pause
            self.machine.do(PauseResources(("listed",)))
        if command is TakeMessages:  # it needs messages
            self.machine.do(SAMPLES[HandOverMessages](self, self.holder))
        if command is TakeOver:  # it needs a deleted entry
            self.machine.do(AddResources((define("deleted"),), if_absent=True))
            for node in "ab":
                self.machine.do(Describe(node, self.machine.incarnation(node), KINDS, config="new"))
            self.machine.do(MarkDeleted("new", ("deleted",), True))
        return bool(self.machine.apply(SAMPLES[command](self, holder)).changes)


def by(holder: Holder) -> tuple[str, int]:
    return holder.node, holder.incarnation


def ref(holder: Holder) -> tuple[str, int, int]:
    return "r", 0, holder.token


# Each of these changes the state if the current holder proposes it.
SAMPLES: dict[type[Command], Callable[[Scenario, Holder], Command]] = {
    AddResources: lambda s, h: AddResources((define("new"),), source=HandleRef(*ref(h))),
    RemoveResources: lambda s, h: RemoveResources(("listed",), source=HandleRef(*ref(h))),
    TakeOver: lambda s, h: TakeOver(HandleRef(*ref(h)), (WantedResource("deleted", "websocket", ()),)),
    MarkMisdirected: lambda s, h: MarkMisdirected(HandleRef(*ref(h)), ("listed",)),
    MarkUnlisted: lambda s, h: MarkUnlisted(HandleRef(*ref(h)), ("listed",)),
    Release: lambda s, h: Release(*by(h), (HandleRef(*ref(h), b"last"),)),
    Postpone: lambda s, h: Postpone(*by(h), (HandleRef(*ref(h)),)),
    Report: lambda s, h: Report(*by(h), (HandleReport(*ref(h), Condition.RETRYING, "refused"),)),
    GiveUp: lambda s, h: GiveUp(*by(h), (Failure(*ref(h), "refused"),), 60_000),
    SaveCheckpoints: lambda s, h: SaveCheckpoints(*by(h), (Save(*ref(h), b"next"),)),
    HandOverMessages: lambda s, h: HandOverMessages("r", h.token, 0, (PackedMessages(1, b"packed"),)),
    TakeMessages: lambda s, h: TakeMessages("r", h.token, 0),
    ForceRelease: lambda s, h: ForceRelease(*ref(h), "it is stuck"),
    Publish: lambda s, h: Publish("e3", "t", b"", "text/plain", by=Publisher(*ref(h))),
    PublishTo: lambda s, h: PublishTo("e3", "t", b"", "text/plain", by=Publisher(*ref(h)), to="r"),
    ClaimDeliveries: lambda s, h: ClaimDeliveries(*by(h), (Claim(*ref(h), s.unclaimed, 1),)),
    SettleDeliveries: lambda s, h: SettleDeliveries(
        *by(h), (Settlement("r", h.token, s.claimed, 1, Verdict.DELIVERED),)
    ),
    TakePermits: lambda s, h: TakePermits(*by(h), (Take(*ref(h), "g"),)),
    ReturnPermits: lambda s, h: ReturnPermits(*by(h), (Return(*ref(h), s.permitted),)),
    RaiseWatermark: lambda s, h: RaiseWatermark(*by(h), 1_000_000),
    HoldBack: lambda s, h: HoldBack(*by(h), "g", 1000),
    Renew: lambda s, h: Renew(*by(h), s.count + 1, LEASE_TTL_MS),
    Expire: lambda s, h: Expire(*by(h), s.count),
    Drain: lambda s, h: Drain(*by(h)),
    Resign: lambda s, h: Resign(*by(h)),
    Describe: lambda s, h: Describe(*by(h), ("websocket",)),
    Assess: lambda s, h: Assess(*by(h), "r", "refused", 3),
}

# These are not the commands of a current holder, and have their own tests.
EXEMPT = {
    Blame,  # names the token with which a node has lost its lease
    ForgetNode,  # names a node that is down
    AddVoter,  # names a node without a vote
}


def field_names(type: inspect.Type) -> set[str]:
    """Return the names of the fields of *type*, at any depth."""
    if isinstance(type, inspect.StructType):
        return {name for field in type.fields for name in (field.name, *field_names(field.type))}
    inner = [getattr(type, name) for name in ("item_type", "value_type") if hasattr(type, name)]
    inner += [*getattr(type, "types", ()), *getattr(type, "item_types", ())]
    return {name for one in inner for name in field_names(one)}


def commands_with(*fields: str) -> pytest.MarkDecorator:
    found = [one for one in COMMANDS if one not in EXEMPT and {*fields} <= field_names(inspect.type_info(one))]
    assert found
    return pytest.mark.parametrize("command", found, ids=lambda command: command.__name__)


def assert_fenced(scenario: Scenario, command: type[Command], stale: Holder) -> None:
    assert command in SAMPLES, f"add {command.__name__} to SAMPLES"
    assert not scenario.has_effect(command, stale)
    assert scenario.has_effect(command, scenario.holder)


@pytest.mark.sampled(every=5)
@commands_with("token")
@pytest.mark.parametrize("node", ["a", "b"])
def test_stale_token_has_no_effect(command, node):
    """The former holder has a valid lease. It is another node, or the one that now holds the resource again."""
    scenario = Scenario()

    assert_fenced(scenario, command, scenario.former[node])


@commands_with("token", "incarnation")
def test_current_token_has_no_effect_from_another_node(command):
    scenario = Scenario()

    assert_fenced(scenario, command, replace(scenario.former["b"], token=scenario.holder.token))


@pytest.mark.sampled(every=3)
@commands_with("incarnation")
def test_stale_incarnation_has_no_effect(command):
    scenario = Scenario()

    assert_fenced(scenario, command, replace(scenario.holder, incarnation=scenario.old_incarnation))


@pytest.mark.sampled(every=3)
@commands_with("token")
def test_token_has_no_effect_after_its_lease_has_expired(command):
    """No other node is left, so no newer token exists."""
    scenario = Scenario()
    for node in "ba":
        scenario.machine.expire(node)

    assert not scenario.has_effect(command, scenario.holder)
