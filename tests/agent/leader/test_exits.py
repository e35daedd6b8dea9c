"""`Exits`: which leases the leader ends after an exit notice."""

from pydrm.agent.leader.exits import Exits
from pydrm.core.commands.nodes import Expire
from pydrm.engine.participant import join_nonce
from tests.core.build import Cluster, cluster, join


def with_process(process: str) -> Cluster:
    machine = cluster("a", "b")
    machine.apply(join("c", nonce=join_nonce(process, "1"), directory="disk-c"))
    return machine


def test_exit_notice_ends_the_lease_of_that_process():
    machine, exits = with_process("first"), Exits()

    exits.record("c", "first", 100.0, machine.state)

    assert list(exits.due(100.0, machine.state)) == [Expire("c", machine.incarnation("c"), 0)]


def test_exit_notice_spares_the_next_process_of_the_node():
    """The successor holds resources under its own lease, so ending it would give them a second holder."""
    machine, exits = with_process("first"), Exits()
    exits.record("c", "first", 100.0, machine.state)
    first = machine.incarnation("c")

    machine.apply(join("c", nonce=join_nonce("second", "1"), replaces=first, directory="disk-c"))

    assert machine.incarnation("c") > first
    assert list(exits.due(101.0, machine.state)) == []
