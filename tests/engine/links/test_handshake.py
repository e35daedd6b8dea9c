"""The handshake: peer admission and cluster forming, as functions of the nodes' Hellos."""

import msgspec
import pytest

from pydrm.engine.links import handshake
from pydrm.engine.links.frames import Hello
from pydrm.engine.links.handshake import WIRE_FORMAT, Formation, common_format, formation

VOTERS = ("a", "b", "c")
MEMBERS = (("a", "replica-a"), ("b", "replica-b"), ("c", "replica-c"))


def rejection_reason(mine: Hello, theirs: Hello, newest_boot: tuple[int, str] | None) -> str:
    return str(handshake.rejection_reason(mine, theirs, newest_boot) or "")


def hello(node: str, **fields: object) -> Hello:
    """Make the Hello of a node in an unformed cluster."""
    plain = Hello(
        version=WIRE_FORMAT,
        cluster="orders",
        node=node,
        role="voter",
        replica_id=f"replica-{node}",
        cluster_id="",
        boot=3,
        nonce=f"nonce-{node}",
        address=f"{node}.example:7000",
        voters=VOTERS,
    )
    return msgspec.structs.replace(plain, **fields)


def formed(node: str, **fields: object) -> Hello:
    """Make the Hello of a node in a formed cluster."""
    return hello(node, **{"cluster_id": "orders-1", "members": MEMBERS, "members_revision": 1, **fields})


def worker(node: str, **fields: object) -> Hello:
    """Make the Hello of a worker that has not met its cluster yet."""
    return hello(node, **{"role": "worker", **fields})


A, B, C = (hello(name) for name in VOTERS)


# --- who is wanted ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("mine", "theirs"),
    [
        (A, B),
        (formed("a"), formed("b")),
        (formed("a"), B),
        (A, formed("b")),
        (formed("a"), hello("d", voters=("a", "b", "c", "d"))),
        (formed("a"), formed("d")),
        (formed("a"), worker("w")),
        (worker("w"), formed("a")),
        (A, worker("w")),
        (worker("w"), A),
        (formed("a"), formed("w", role="worker")),
    ],
)
def test_compatible_node_is_accepted(mine: Hello, theirs: Hello):
    """Formed or not, voter or not. A formed cluster accepts any node that follows it."""
    assert rejection_reason(mine, theirs, None) == ""


@pytest.mark.parametrize(
    ("mine", "theirs", "reason"),
    [
        (A, hello("b", cluster="invoices"), "it belongs to cluster 'invoices', this node to 'orders'"),
        (A, hello("a"), "it has the same name as this node, 'a'; node names must be unique"),
        (A, hello("d"), "'d' is not among the peers of this node, a, b, c"),
        (
            formed("a"),
            formed("b", cluster_id="orders-2"),
            "it was formed as orders-2, this node as orders-1: another cluster of the same name. Both may hold the "
            "same resources. Keep one: stop all nodes of the other. Unless they belong to a drill or another "
            "environment, move their data directories aside, and start them with "
            "the peers of the cluster that you keep",
        ),
        (A, hello("b", voters=("a", "b")), "it lists the peers a, b, this node a, b, c"),
    ],
)
def test_incompatible_node_is_rejected_with_the_reason(mine: Hello, theirs: Hello, reason: str):
    """The text tells what to change, and on which node."""
    assert rejection_reason(mine, theirs, None) == reason


@pytest.mark.parametrize("of_b", [hello("b", replica_id="new"), formed("b", replica_id="new")])
def test_a_voter_of_another_replica_is_refused(of_b: Hello):
    """An empty directory under a voter's name may have forgotten votes."""
    reason = (
        "b's data directory is not the one that the cluster knows (replica new, known is replica-b); "
        "it may have forgotten votes, and so has any old copy. Start the node with the directory that it last used. "
        "If the other voters have quorum, you can instead run on one of them: pydrm nodes replace b"
    )

    assert rejection_reason(formed("a"), of_b, None) == reason


def test_only_the_node_with_the_wrong_directory_counts_as_isolated():
    """It must not advise a recovery, because the others may have quorum."""
    known, emptied = formed("a"), hello("b", replica_id="new")

    assert handshake.rejection_reason(emptied, known, None).isolates
    assert not handshake.rejection_reason(known, emptied, None).isolates


def test_worker_with_a_voters_name_is_rejected():
    assert "pydrm nodes replace b" in rejection_reason(formed("a"), worker("b", replica_id="new"), None)


def test_newer_voter_list_of_two_hellos_wins():
    """A node that has not learned of a replacement yet neither refuses the new voter nor accepts the old one."""
    replaced = (("a", "replica-a"), ("b", "new"), ("c", "replica-c"))
    new_b = formed("b", replica_id="new", members=replaced, members_revision=3)
    old_b = formed("b")

    assert rejection_reason(formed("a"), new_b, None) == ""
    assert rejection_reason(new_b, formed("a"), None) == ""
    assert "replica replica-b, known is new" in rejection_reason(
        formed("a", members=replaced, members_revision=3), old_b, None
    )


def test_a_voter_that_lost_its_data_refuses_the_others_too():
    """Both nodes decide for themselves, with the same result."""
    forgetful = hello("b", replica_id="new")

    assert rejection_reason(forgetful, formed("a"), None) == rejection_reason(formed("a"), forgetful, None)


@pytest.mark.parametrize(
    ("boot", "nonce", "wanted"),
    [
        (3, "nonce-b", True),  # the same process, on another connection
        (4, "another", True),  # it was restarted
        (3, "another", False),  # a copy of its directory
        (2, "another", False),  # what a slow network brings of a process that is gone
    ],
)
def test_newer_of_two_processes_of_a_node_wins(boot: int, nonce: str, wanted: bool):
    """A connection from an old process must not displace its successor's."""
    reason = rejection_reason(A, hello("b", boot=boot, nonce=nonce), (3, "nonce-b"))

    assert reason.partition(". ")[0] == (
        "" if wanted else f"it is an old incarnation of b (boot {boot}; already saw boot 3)"
    )


# --- which wire format they use --------------------------------------------------------------------------------------


def speaks(node: str, oldest: int, newest: int) -> Hello:
    """A node that speaks these wire formats."""
    return hello(node, version=newest, oldest_version=oldest)


@pytest.mark.parametrize(
    ("one", "other", "used"),
    [
        (speaks("a", 1, 1), speaks("b", 1, 1), 1),
        (speaks("a", 1, 3), speaks("b", 2, 5), 3),
        (speaks("a", 1, 9), speaks("b", 4, 4), 4),
        (speaks("a", 1, 2), speaks("b", 2, 3), 2),
        (speaks("a", 1, 2), speaks("b", 3, 4), None),
        (speaks("a", 1, 2), hello("b", version=2), 2),
        (speaks("a", 1, 2), hello("b", version=3), None),
        (speaks("a", 1, 9), speaks("b", 7, 5), None),
    ],
)
def test_two_nodes_use_the_highest_wire_format_that_both_speak(one: Hello, other: Hello, used: int | None):
    """A node that names no oldest format speaks only the newest. One whose oldest is above its newest speaks none."""
    assert common_format(one, other) == common_format(other, one) == used
    assert (rejection_reason(one, other, None) == "") == (used is not None)


@pytest.mark.parametrize(
    ("older", "newer", "reason"),
    [
        (
            speaks("b", 1, 2),
            speaks("a", 3, 4),
            "b speaks wire formats 1 to 2 and a wire formats 3 to 4: start b with a pydrm that speaks wire format 3",
        ),
        (
            hello("b", version=1),
            hello("a", version=2),
            "b speaks wire format 1 and a wire format 2: start b with a pydrm that speaks wire format 2",
        ),
    ],
)
def test_nodes_without_a_wire_format_in_common_are_told_which_of_them_to_upgrade(
    older: Hello, newer: Hello, reason: str
):
    """Both sides give the same message, before any other mismatch."""
    assert rejection_reason(older, newer, None) == rejection_reason(newer, older, None) == reason
    assert rejection_reason(newer, msgspec.structs.replace(older, cluster="invoices"), None) == reason


# --- when a cluster is formed ----------------------------------------------------------------------------------------


def test_all_derive_the_same_cluster_from_the_same_replicas():
    """No node decides for the others. The id includes the cluster's name for readability."""
    by_a = formation(A, {"b": B, "c": C})
    by_b = formation(B, {"c": C, "a": A})
    by_c = formation(C, {"a": A, "b": B})

    assert by_a == by_b == by_c
    assert by_a is not None
    assert by_a.members == dict(MEMBERS)
    assert by_a.cluster_id.startswith("orders-")


def test_other_replicas_are_another_cluster():
    """Of the same name and the same nodes."""
    one = formation(A, {"b": B, "c": C})
    other = formation(A, {"b": B, "c": hello("c", replica_id="new")})

    assert one is not None
    assert other is not None
    assert one.cluster_id != other.cluster_id


@pytest.mark.parametrize(
    "heard",
    [
        {},
        {"b": B},
        {"b": B, "c": hello("c", voters=("a", "b"))},
        {"b": B, "c": worker("c")},
        {"b": B, "c": formed("c", members=(("a", "another"), ("b", "replica-b"), ("c", "replica-c")))},
    ],
)
def test_forming_needs_all_voters_with_equal_lists(heard: dict[str, Hello]):
    """A majority is not enough: the rest could be a cluster already."""
    assert formation(A, heard) is None


def test_single_node_forms_a_cluster():
    """It has no other voters to wait for."""
    alone = formation(hello("a", voters=("a",)), {})

    assert alone is not None
    assert alone.members == {"a": "replica-a"}


def test_a_slow_voter_joins_the_cluster_that_was_formed_with_it():
    """The cluster lists its replica id. The Hello of one member is enough."""
    assert formation(A, {"b": formed("b")}) == Formation("orders-1", dict(MEMBERS))
    assert formation(A, {"b": B, "c": formed("c")}) == Formation("orders-1", dict(MEMBERS))


def test_a_voter_that_lost_its_data_does_not_join_its_former_cluster():
    """The cluster lists its name with another replica id."""
    assert formation(hello("a", replica_id="new"), {"b": formed("b"), "c": formed("c")}) is None


def test_a_new_node_follows_a_cluster_that_was_formed_without_it():
    """As a worker, or as a voter without a vote as yet."""
    for new_resource in (worker("w"), hello("d", voters=("a", "b", "c", "d"))):
        assert formation(new_resource, {"b": formed("b")}) == Formation("orders-1", dict(MEMBERS))


def test_workers_do_not_form_a_cluster():
    assert formation(worker("w"), {"a": A, "b": B, "c": C}) is None
    assert formation(worker("w", voters=("w",)), {}) is None


def test_peers_whose_hello_ends_before_replaces_are_too_old():
    def as_of_0_10(hello: Hello) -> Hello:
        fields = msgspec.to_builtins(hello)
        return msgspec.convert(fields[: 1 + Hello.__struct_fields__.index("replaces")], Hello)

    current = [formed(name, replaces=()) for name in VOTERS]

    assert handshake.release_problem(current) == ""
    problem = handshake.release_problem([as_of_0_10(current[2]), current[1], as_of_0_10(current[0])])
    assert problem.startswith("the pydrm of a, c is older than 0.11.0")
