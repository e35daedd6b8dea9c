"""
Nodes of two versions with one log: their states are equal, and a node stops at a command that it does not know.

The newer version has a new command, `Pause`, and a new field in an old one; both came with protocol 2.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import attrs
import msgspec
import pytest
from msgspec.structs import replace

from pydrm.core.command_table import COMMANDS, Moves, Row, supports
from pydrm.core.commands.nodes import Join
from pydrm.core.commands.request import Command, Request
from pydrm.core.commands.resources import AddResources, RemoveResources
from pydrm.core.commands.settings import Form, RaiseProtocol
from pydrm.core.decide import protocol
from pydrm.core.decide.decision import Decision
from pydrm.core.decide.protocol import exceeds
from pydrm.core.decide.resources import decide_add, decide_remove
from pydrm.core.machine import Outcome, apply
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State
from tests.core.build import LEASE_TTL_MS, VOTERS, add, join
from tests.core.random_log import RandomLog

Entry = tuple[int, bytes]  # What a log has of a command: its number and a map by names.


class Pause(msgspec.Struct, frozen=True, gc=False):
    """Like RemoveResources, which is enough for a command that older versions do not know."""

    ids: tuple[str, ...]


class AddPaused(AddResources, frozen=True, gc=False):
    """AddResources as the later version has it; *paused* means that nothing is added."""

    paused: bool = False


def decide_add_paused(state: State, command: AddPaused) -> Decision:
    protocol_active = state.settings is not None and state.settings.protocol >= 2
    return Decision(Done()) if command.paused and protocol_active else decide_add(state, command)


@attrs.frozen
class Version:
    protocol: int
    numbers: dict[int, type]
    since: dict[type, int] = attrs.Factory(dict)
    deciders: dict[type, Callable[[State, Any], Decision]] = attrs.Factory(dict)

    @contextmanager
    def installed(self) -> Iterator[None]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(protocol, "PROTOCOL", self.protocol)
            for command, decider in self.deciders.items():
                patch.setitem(COMMANDS, command, Row(0, decider, self.since.get(command, 1), Moves.FEW))
            yield


_NUMBERS: dict[int, type] = {1: Form, 2: Join, 7: AddResources, 15: RaiseProtocol}
OLD = Version(1, _NUMBERS)
NEW = Version(
    2,
    _NUMBERS | {7: AddPaused, 99: Pause},
    since={Pause: 2},
    deciders={
        Pause: lambda state, pause: decide_remove(state, RemoveResources(pause.ids)),
        AddPaused: decide_add_paused,
    },
)


class Stopped(Exception):
    """Raised where the engine would stop and fence the node and log the reason."""


class Replica:
    def __init__(self, version: Version) -> None:
        self.version = version
        self.state = State()

    def write(self, command: Command | Pause) -> Entry:
        number = next(number for number, kind in self.version.numbers.items() if isinstance(command, kind))
        return number, msgspec.msgpack.encode(command)

    def read(self, entry: Entry) -> Outcome:
        number, written = entry
        if number not in self.version.numbers:
            raise Stopped(f"command {number} is from a newer version of pydrm")
        command = msgspec.msgpack.decode(written, type=self.version.numbers[number])
        with self.version.installed():
            outcome = apply(self.state, Request(command))
            if exceeds(self.state.settings):
                raise Stopped("the protocol in force is above this version's")
        return outcome

    def supports(self, command: type) -> bool:
        with self.version.installed():
            return supports(self.state.settings, command)


def upgraded(name: str, replaces: int) -> Join:
    return replace(join(name, nonce=f"{name}-new", replaces=replaces, directory=f"disk-{name}"), protocol=2)


def pair() -> tuple[Replica, Replica]:
    """Return an old and a new replica of a cluster in which a and b run the old version and hold resources."""
    old, new = Replica(OLD), Replica(NEW)
    commands = [
        Form("orders", VOTERS[:2], LEASE_TTL_MS),
        join("a", nonce="a", directory="disk-a"),
        join("b", nonce="b", directory="disk-b"),
        add("r1", "r2", "r3"),
    ]
    for command in commands:
        both(old, new, old.write(command))
    return old, new


def both(old: Replica, new: Replica, entry: Entry) -> Outcome:
    outcome = old.read(entry)
    assert new.read(entry) == outcome
    assert new.state.digest == old.state.digest
    return outcome


def test_both_versions_apply_the_same_log_until_the_protocol_is_raised():
    """The nodes restart one after the other. Then the protocol is raised, and then the new command is used."""
    old, new = pair()

    assert isinstance(both(old, new, old.write(upgraded("b", replaces=2))).response, Done)
    early = both(old, new, new.write(RaiseProtocol(2))).response
    both(old, new, new.write(AddPaused(add("r4").definitions)))
    assert isinstance(both(old, new, old.write(upgraded("a", replaces=1))).response, Done)
    assert not new.supports(Pause)
    raised = new.write(RaiseProtocol(2))

    assert early == Rejected(Reason.UNSUPPORTED, "a speaks protocol 1: install a newer pydrm there and start it first")
    assert new.read(raised).response == Done()
    assert new.supports(Pause)
    assert new.read(new.write(Pause(("r1",)))).response == Done(removed=1)
    with pytest.raises(Stopped, match="above this version's"):
        old.read(raised)


def test_command_of_an_inactive_protocol_is_rejected():
    """The state is unchanged."""
    _, new = pair()
    before = new.state.digest

    outcome = new.read(new.write(Pause(("r1",))))

    assert isinstance(outcome.response, Rejected)
    assert outcome.response.reason is Reason.UNSUPPORTED
    assert "Pause needs protocol 2, " in outcome.response.detail
    assert outcome.changes == ()
    assert new.state.digest == before


def test_node_stops_on_an_unknown_command():
    """It cannot know the command's effect on other nodes, so proposers check `supports` first."""
    old, new = pair()
    before = old.state.digest

    assert not new.supports(Pause)
    with pytest.raises(Stopped, match="command 99"):
        old.read(new.write(Pause(("r1",))))
    assert old.state.digest == before


@pytest.mark.parametrize("paused", [False, True])
def test_new_field_is_ignored_until_its_protocol_is_active(paused: bool):
    """The old version does not see it, so the new one must not look at it."""
    old, new = pair()
    added = new.write(AddPaused(add("r9").definitions, paused=paused))

    both(old, new, added)

    assert "r9" in old.state.records


def test_new_field_applies_once_its_protocol_is_active():
    """By then every running node knows the field."""
    _, new = pair()
    for command in (upgraded("a", replaces=1), upgraded("b", replaces=2), RaiseProtocol(2)):
        new.read(new.write(command))

    new.read(new.write(AddPaused(add("r9").definitions, paused=True)))

    assert "r9" not in new.state.records


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_both_versions_agree_on_any_command_from_old_nodes(seed: int):
    """The new version's tables exist but have no effect."""
    log, new = RandomLog(seed), State()

    for request, outcome in log.go_on(600):
        with NEW.installed():
            assert apply(new, request) == outcome
        assert new.digest == log.state.digest


def test_unformed_cluster_uses_protocol_1():
    """A cluster is formed at protocol 1, and raised from there."""
    assert supports(None, Form)
    assert not exceeds(None)
    with NEW.installed():
        assert not supports(None, Pause)
