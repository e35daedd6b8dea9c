"""
Event orderings that broke other systems or would break pydrm's guarantees.

Each test gives the order in which the log applies the commands. The order in which they were proposed does not matter.
"""

from pydrm.core.commands.handles import HandleRef, Release
from pydrm.core.commands.nodes import Expire
from pydrm.core.commands.request import RequestId
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.responses import Done, Reason
from tests.core.build import Cluster, add, cluster, define, join, numbered, rejected, remove, renew


def release_of(machine: Cluster, resource: str) -> Release:
    """The Release that its holder would propose now; it can be kept and delivered late, twice or never."""
    claim = machine.claim(resource)
    return Release(claim.node, claim.incarnation, (HandleRef(resource, 0, claim.token),))


def test_target_dies_before_the_release_arrives():
    """The next holder is chosen when the release applies, among the nodes that live then."""
    machine = cluster("a", "b", resources=numbered(6))
    machine.join("c")
    moving = [name for name in numbered(6) if machine.phase(name) is Phase.RELEASING]
    assert len(moving) == 2
    releases = [release_of(machine, name) for name in moving]

    machine.expire("c")
    for released in releases:
        machine.apply(released)

    assert all(machine.phase(name) is Phase.HELD for name in numbered(6))
    assert machine.settle() == []
    assert machine.counts() == [3, 3]


def test_with_overlap_the_target_dies_before_the_release_arrives():
    """The target had it open and died before the holder let go: it waits for the holder, then for placement."""
    machine = cluster("a", resources=["r1", "r2"], overlap=True)
    machine.join("b")
    machine.open_target("r2")
    released = release_of(machine, "r2")

    machine.expire("b")
    assert machine.phase("r2") is Phase.RELEASING
    assert machine.assignment("r2").target is None
    former = machine.token("r2")
    machine.apply(released)

    assert machine.holder("r2") == "a"
    assert machine.token("r2") > former


def test_with_overlap_the_target_dies_before_it_has_opened():
    """The holder was never asked to close, so it just keeps it, under its old token."""
    machine = cluster("a", resources=["r1", "r2"], overlap=True)
    held = machine.claim("r2")
    machine.join("b")
    assert machine.phase("r2") is Phase.OPENING

    machine.expire("b")

    assert (machine.phase("r2"), machine.claim("r2")) == (Phase.HELD, held)


def test_with_overlap_the_holder_dies_before_the_target_has_opened():
    """The target is the holder then; no third token is needed."""
    machine = cluster("a", resources=["r1", "r2"], overlap=True)
    machine.join("b")
    target = machine.target("r2")

    machine.expire("a")

    assert (machine.phase("r2"), machine.claim("r2")) == (Phase.HELD, target)


def test_with_overlap_holder_and_target_die_in_either_order():
    """The remaining node gets it, with a token above both."""
    for first, second in (("a", "b"), ("b", "a")):
        machine = cluster("a", resources=["r1", "r2"], overlap=True)
        machine.join("b")
        former = machine.target("r2").token
        machine.expire(first)
        machine.expire(second)
        machine.join("c")

        assert machine.holder("r2") == "c"
        assert machine.token("r2") > former


def test_remove_then_add_while_the_old_holder_lags():
    """The old holder has seen neither command. The new definition is opened only after its release."""
    machine = cluster("a", "b", resources=["r1", "r2"], url="ws://old")
    old = machine.claim("r1")

    machine.apply(remove("r1"))
    machine.apply(add("r1", url="ws://new"))
    assert machine.phase("r1") is Phase.REMOVING
    assert [claim.token for claim in machine.assignment("r1").holders()] == [old.token]
    machine.apply(Release("a", 1, (HandleRef("r1", 0, old.token),)))

    assert machine.record("r1").definition == define("r1", "ws://new")
    assert machine.token("r1") > old.token
    assert machine.claim("r1").revision == machine.record("r1").revision


def test_remove_then_add_while_the_old_holder_lags_until_lease_expiry():
    """The old holder is behind a partition and never reports. The end of its lease ends the removal."""
    machine = cluster("a", "b", resources=["r1", "r2"], url="ws://old")
    machine.apply(remove("r1"))
    machine.apply(add("r1", url="ws://new"))

    machine.expire("a")

    assert machine.holder("r1") == "b"
    assert machine.record("r1").definition == define("r1", "ws://new")


def test_a_release_from_before_the_removal_arrives_after_the_new_definition_is_held():
    """Its token is stale, so it changes nothing."""
    machine = cluster("a", "b", resources=["r1"], url="ws://old")
    late = release_of(machine, "r1")
    machine.apply(remove("r1"))
    machine.apply(add("r1", url="ws://new"))
    machine.apply(late)
    held = machine.assignment("r1")

    machine.apply(late)
    machine.apply(remove("r1"))
    machine.apply(late)

    assert machine.claim("r1") == held.holder
    assert machine.phase("r1") is Phase.REMOVING


def test_readded_resource_inherits_nothing_from_the_removed_one():
    """Only the token sequence continues."""
    machine = cluster("a", resources=["r1"])
    late = release_of(machine, "r1")
    token = machine.token("r1")
    machine.apply(remove("r1"))
    machine.apply(late)
    machine.apply(add("r1"))
    assert machine.token("r1") > token

    machine.apply(remove("r1"))
    machine.apply(late)

    assert machine.phase("r1") is Phase.REMOVING


def test_lost_release_is_retried_until_applied():
    """The proposal died with a leader. The state still shows RELEASING, so the node proposes it again."""
    machine = cluster("a", resources=["r1", "r2"])
    machine.join("b")
    lost = release_of(machine, "r2")
    machine.renew("a")
    machine.renew("b")
    assert (machine.phase("r2"), machine.holder("r2")) == (Phase.RELEASING, "a")

    machine.apply(lost)

    assert (machine.phase("r2"), machine.holder("r2")) == (Phase.HELD, "b")


def test_delayed_release_arrives_after_its_retry_with_another_request_id():
    """Both are in the log. The second has a stale token and is ignored."""
    machine = cluster("a", resources=["r1", "r2"])
    machine.join("b")
    released = release_of(machine, "r2")
    machine.apply(released, RequestId("a", 1, sequence=2, floor=2))
    before = machine.assignment("r2")

    late = machine.apply(released, RequestId("a", 1, sequence=3, floor=2))

    assert late.response == Done()
    assert machine.assignment("r2") == before


def test_a_renew_that_was_delayed_in_a_queue_does_not_extend_the_lease():
    """Its count is older than the one the voters are timing, so the newest renewal determines the expiry."""
    machine = cluster("a", "b", resources=["r1"])
    machine.apply(renew("a", count=7))

    assert rejected(machine.apply(renew("a", count=6))) is Reason.STALE
    assert machine.do(Expire("a", 1, 7)) == Done()


def test_a_renew_that_overtakes_the_expiry_saves_the_lease():
    """The voter waited for renewal 3; by the time its Expire applies, 4 is the newest, and the node lives."""
    machine = cluster("a", "b", resources=["r1"])
    machine.apply(renew("a", count=3))
    expiry = Expire("a", 1, 3)

    machine.apply(renew("a", count=4))

    assert rejected(machine.apply(expiry)) is Reason.STALE
    assert machine.holder("r1") == "a"


def test_a_renew_that_comes_after_the_expiry_does_not_bring_the_lease_back():
    """The resources are with others already; the process must join as a new one."""
    machine = cluster("a", "b", resources=["r1"])
    machine.expire("a")

    assert rejected(machine.apply(renew("a", count=9))) is Reason.EXPIRED
    assert machine.holder("r1") == "b"


def test_a_renew_of_a_former_process_does_not_count_for_its_successor():
    """A high count from before the restart is not that of the present process."""
    machine = cluster("a", "b", resources=["r1"])
    machine.restart("a")

    assert rejected(machine.apply(renew("a", incarnation=1, count=100))) is Reason.SUPERSEDED
    assert machine.state.nodes["a"].count == 0


def test_two_processes_start_at_once_under_one_name():
    """Both saw the same former incarnation. The first in the log replaces it, and the second is refused."""
    machine = cluster("a", "b")
    machine.expire("b")

    first = machine.do(join("b", nonce="one", replaces=2))
    second = machine.apply(join("b", nonce="two", replaces=2))

    assert first == Done(number=3)
    assert rejected(second) is Reason.STALE


def test_a_join_that_was_delayed_does_not_replace_the_process_that_came_later():
    """It names an incarnation that is no longer the newest."""
    machine = cluster("a", "b")
    machine.expire("b")
    late = join("b", nonce="late", replaces=2, directory="disk-b")
    machine.apply(join("b", nonce="newer", replaces=2, directory="disk-b"))

    assert rejected(machine.apply(late)) is Reason.STALE
    assert machine.state.nodes["b"].nonce == "newer"


def test_a_node_dies_in_the_middle_of_its_releases():
    """The resources it released have moved already. Its death reassigns the rest, each once."""
    machine = cluster("a", "b", "c", resources=numbered(9))
    machine.drain("a")
    mine = [name for name, node in machine.held().items() if node == "a"]
    machine.release(mine[0])

    machine.expire("a")

    assert sorted(machine.held()) == numbered(9)
    assert machine.settle() == []
    assert machine.counts() == [5, 4]


def test_drain_target_dies_leaving_only_the_draining_node():
    """A draining node gets nothing back. The resources wait for another node."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    machine.drain("a")
    machine.release("r1")
    assert machine.holder("r1") == "b"

    machine.expire("b")
    assert {machine.phase("r1"), machine.phase("r2")} == {Phase.WAITING}
    machine.join("c")

    assert machine.held() == {"r1": "c", "r2": "c"}


def test_node_restarts_while_resources_are_moving_to_it():
    """The old holders were asked to close for a process that is gone; its successor gets them all the same."""
    machine = cluster("a", "b", resources=numbered(6))
    machine.join("c")
    machine.expire("c")
    machine.join("c")

    moved = machine.settle()

    assert len(moved) == 2
    assert machine.counts() == [2, 2, 2]
