"""`UpgradeWait`: when the protocol is raised. All nodes read one state, and time passes when a test says so."""

import pytest
from msgspec.structs import replace

from pydrm.agent.leader.upgrade import WAIT_S, Counted, UpgradeWait
from pydrm.core.commands.settings import Form, RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.engine import RaftStatus
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, join

HOUR_S = 3600.0
OLD = 1
NAMES = [voter.name for voter in VOTERS]


class Upgrade:
    """
    A cluster whose nodes start as one version or the other.

    Attributes:
        waits: What each running node of the new version counts.
    """

    def __init__(self) -> None:
        self.cluster = Cluster()
        self.cluster.apply(Form("orders", VOTERS, LEASE_TTL_MS))
        self.now = 1000.0
        self.waits: dict[str, UpgradeWait] = {}
        self._files: dict[str, Counted] = {}

    def start(self, *names: str, protocol: int = PROTOCOL) -> None:
        """Start a new process under each name, in place of the one that runs there."""
        for name in names:
            self.stop(name)
            nodes = self.cluster.state.nodes
            if name in nodes and nodes[name].is_alive:
                self.cluster.expire(name)
            number = self.cluster.state.next_incarnation
            again = join(name, nonce=f"boot-{number}", replaces=self.cluster.incarnation(name))
            self.cluster.apply(replace(again, protocol=protocol))
            if protocol == PROTOCOL:
                self.waits[name] = UpgradeWait(name)
                self.waits[name].counted = self._files.get(name, Counted())

    def stop(self, *names: str) -> None:
        for name in names:
            if name in self.waits:
                self._files[name] = self.waits.pop(name).counted

    def pass_time(self, seconds: float, *, step_s: float = 600.0, cut_off: str = "") -> None:
        """Let *seconds* pass; what is proposed is applied."""
        end = self.now + seconds
        while self.now < end:
            self.now = min(self.now + step_s, end)
            for name, wait in self.waits.items():
                heard = float("-inf") if name == cut_off else self.now
                status = RaftStatus(0.0 if name == min(self.waits) else None, min(self.waits), 1, 1, heard)
                command = wait.due(self.now, status, self.cluster.state)
                if command is not None:
                    self.cluster.apply(command)

    @property
    def protocol(self) -> int:
        settings = self.cluster.state.settings
        assert settings is not None
        return settings.protocol


def upgraded() -> Upgrade:
    """All nodes have run the old version, and run the new one now."""
    upgrade = Upgrade()
    upgrade.start(*NAMES, protocol=OLD)
    upgrade.start(*NAMES)
    return upgrade


def test_a_new_cluster_has_the_newest_protocol_of_its_founders_at_once():
    """The raise waits only for the last founder to join, so the history includes the first resources."""
    upgrade = Upgrade()
    upgrade.start(*NAMES[:-1])
    upgrade.pass_time(2.0, step_s=0.1)
    before = upgrade.protocol
    waits_for = upgrade.waits["a"].waits_for

    upgrade.start(NAMES[-1])
    upgrade.pass_time(0.01, step_s=0.01)

    assert (before, upgrade.protocol) == (1, PROTOCOL)
    assert waits_for == f"{NAMES[-1]} has a vote and never joined: start it, or pydrm nodes remove {NAMES[-1]}"
    assert upgrade.waits["a"].waits_for == ""


def test_long_wait_is_logged_with_its_reason(caplog: pytest.LogCaptureFixture):
    """An immediate message during startup would advise removing a voter that is about to join."""
    upgrade = Upgrade()
    with caplog.at_level("INFO"):
        upgrade.start(*NAMES[:-1])
        upgrade.pass_time(4.0, step_s=0.1)
        soon = [*caplog.messages]
        upgrade.pass_time(4.0, step_s=0.1)

    assert soon == []
    [message] = caplog.messages
    assert message.startswith(f"protocol {PROTOCOL} is pending: {NAMES[-1]} has a vote and never joined")


def test_after_an_upgrade_the_protocol_waits_for_a_day():
    upgrade = upgraded()

    upgrade.pass_time(WAIT_S - HOUR_S)
    before, waits_for = upgrade.protocol, upgrade.waits["a"].waits_for
    upgrade.pass_time(2 * HOUR_S)

    assert (before, upgrade.protocol) == (OLD, PROTOCOL)
    assert waits_for == (
        "all nodes must have supported it for a day (70 min left); to activate it now: pydrm upgrade finish"
    )


def test_waiting_period_survives_restarts_and_leader_changes():
    """Each node is restarted several times meanwhile, and none runs for a day."""
    upgrade = upgraded()

    for _ in range(3):
        for name in NAMES:
            upgrade.pass_time(HOUR_S)
            upgrade.start(name)
    before = upgrade.protocol
    upgrade.pass_time(WAIT_S - 3 * len(NAMES) * HOUR_S + HOUR_S)

    assert (before, upgrade.protocol) == (OLD, PROTOCOL)


def test_waiting_period_restarts_after_a_downgrade():
    upgrade = upgraded()
    upgrade.pass_time(WAIT_S - HOUR_S)
    upgrade.start("b", protocol=OLD)
    upgrade.pass_time(2 * HOUR_S)
    while_old = upgrade.protocol

    upgrade.start("b")
    upgrade.pass_time(WAIT_S - HOUR_S)
    before = upgrade.protocol
    upgrade.pass_time(2 * HOUR_S)

    assert (while_old, before, upgrade.protocol) == (OLD, OLD, PROTOCOL)


@pytest.mark.parametrize("away", ["stopped", "cut off"])
def test_waiting_period_restarts_after_an_unobserved_downgrade(away: str):
    """Node a was absent, and the state no longer has the old process."""
    upgrade = upgraded()
    upgrade.pass_time(WAIT_S - HOUR_S)
    if away == "stopped":
        upgrade.stop("a")
    upgrade.start("b", protocol=OLD)
    upgrade.start("b")
    upgrade.stop("b", "c")

    if away == "stopped":
        upgrade.start("a")
    upgrade.pass_time(2 * HOUR_S, cut_off="a" if away == "cut off" else "")
    upgrade.pass_time(WAIT_S - 2 * HOUR_S)

    assert upgrade.protocol == OLD


def test_time_on_an_isolated_node_does_not_count():
    """Any other node may be an older version by then."""
    upgrade = upgraded()
    upgrade.stop("b", "c", *NAMES[3:])

    upgrade.pass_time(2 * WAIT_S, cut_off="a")

    assert upgrade.protocol == OLD


def test_lost_proposal_is_retried():
    upgrade = Upgrade()
    upgrade.start(*NAMES)
    wait, state = upgrade.waits["a"], upgrade.cluster.state

    made = [wait.due(now, RaftStatus(0.0, "a", 1, 1, now), state) for now in (1.0, 1.2, 1.4, 1.6)]

    assert made == [RaiseProtocol(PROTOCOL), None, None, RaiseProtocol(PROTOCOL)]


def test_non_voting_node_proposes_nothing():
    upgrade = Upgrade()
    upgrade.start("w1", *NAMES)

    assert upgrade.waits["w1"].due(1.0, RaftStatus(None, "a", 1, 1, 1.0), upgrade.cluster.state) is None
