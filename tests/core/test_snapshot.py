"""A snapshot is a point-in-time copy that can be serialized and restored to an equal state."""

from collections.abc import Callable

import msgspec
import pytest
from msgspec import Struct
from msgspec.structs import replace

from pydrm.core.commands.request import RequestId
from pydrm.core.commands.resources import Place
from pydrm.core.commands.settings import Form
from pydrm.core.decide.placement.placement import unfinished
from pydrm.core.invariants import check, verify
from pydrm.core.sections import Section
from pydrm.core.snapshot import CHUNK_ITEMS, Head, Restoring, take
from pydrm.core.state.records.assignments import Assignment, Condition, Phase
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.state import State
from tests.core.build import LEASE_TTL_MS, Cluster, add, cluster, numbered, opening_at_b, remove, through_bytes

Chunks = dict[Section, list[Struct]]


def machine() -> Cluster:
    """Build a state with records in every section."""
    built = opening_at_b()
    built.apply(add("r3", "r4", "r5"), RequestId("a", 1, sequence=1, floor=1))
    built.apply(remove("r3"), RequestId("a", 1, sequence=2, floor=2))
    built.force("r1")
    built.limit("api.example.com", connections=3, connects_per_s=2.5)
    built.apply(add("r6", group="api.example.com"))
    assert built.take("r6", group="api.example.com")
    built.start_cooldown("feed.example.com", 1_000)
    return built


def sections(state: State) -> tuple[Head, Chunks]:
    picture = take(state)
    return picture.head, {section: [item for chunk in picture.chunks(section) for item in chunk] for section in Section}


def restore(head: Head, items: Chunks) -> State:
    restoring = Restoring(head)
    for section in Section:
        restoring.add(section, items[section])
    for _ in restoring.finish():
        pass
    return restoring.state


def test_snapshot_restores_an_equal_state():
    """Records, digests and index survive serialization."""
    original = machine().state

    restored = through_bytes(original)

    assert restored.digest == original.digest
    assert check(restored) == check(original) == []
    assert take(restored).head == take(original).head
    assert dict(restored.assignments.items()) == dict(original.assignments.items())
    assert restored.index.dead == original.index.dead


def test_unformed_state_can_be_snapshotted():
    """A voter may be asked for one before anything happened."""
    assert through_bytes(State()).digest == State().digest


def test_snapshot_is_unaffected_by_later_changes():
    """The state keeps changing while the snapshot is written."""
    original = machine()
    digest, count = original.digest, len(original.state.records)
    picture = take(original.state)

    original.apply(add(*numbered(50)))
    original.release("r2")
    original.apply(remove("r5"))

    items = {section: [item for chunk in picture.chunks(section) for item in chunk] for section in Section}
    restored = restore(picture.head, items)
    assert (restored.digest, len(restored.records)) == (digest, count)
    assert check(restored) == []
    assert check(original.state) == []


def test_section_is_serialized_in_chunks():
    """One chunk can be encoded, sent, decoded and added without a noticeable pause."""
    state = cluster("a", resources=numbered(2 * CHUNK_ITEMS + 1), checked=False).state

    chunks = list(take(state).chunks(Section.RECORDS))

    assert [len(chunk) for chunk in chunks] == [CHUNK_ITEMS, CHUNK_ITEMS, 1]
    assert {type(item) for chunk in chunks for item in chunk} == {Section.RECORDS.record_type}


@pytest.mark.parametrize(("is_replaced", "lengths"), [(False, [5, 5, 2]), (True, [3, 3, 3, 3])])
def test_large_definitions_make_shorter_chunks(is_replaced: bool, lengths: list[int]):
    """A thousand of them would block the engine while they are encoded, and could exceed the size of a block."""
    state = cluster("a", resources=numbered(12), checked=False).state
    for record in list(state.records.values()):
        large = replace(record.definition, fields=bytes(60_000))
        state.records.put(large.id, replace(record, definition=large, following=large if is_replaced else None))

    assert [len(chunk) for chunk in take(state).chunks(Section.RECORDS)] == lengths


def test_restored_records_share_the_strings_they_have_in_common():
    """A million ids in two records each, and a million names of three nodes."""
    built = Cluster()
    built.apply(Form("orders", (Voter("node-a", "replica-a"),), LEASE_TTL_MS))
    built.join("node-a")
    built.apply(add("resource-1"))

    restored = through_bytes(built.state)

    assignment = restored.assignments["resource-1", 0]
    assert assignment.holder is not None
    assert assignment.resource is restored.records["resource-1"].definition.id
    assert assignment.holder.node is restored.nodes["node-a"].name


def test_restored_state_reassigns_resources_of_dead_incarnations():
    """The snapshot does not list dead incarnations with handles. They are derived on restore."""
    built = cluster("a", "b", resources=numbered(1200), checked=False)
    while unfinished(built.state):
        built.apply(Place())
    built.expire("a")
    restored = through_bytes(built.state)

    assert list(restored.index.dead) == list(built.state.index.dead) == [("a", 1)]
    other = Cluster()
    other.state = restored
    assert other.apply(Place()) == built.apply(Place())


WRONG: dict[str, tuple[Callable[[Chunks], object], str]] = {
    "a record missing": (lambda c: c[Section.RECORDS].pop(), "is assigned and not defined"),
    "an answer missing": (lambda c: c[Section.RESPONSES].pop(), "answers were read"),
    "a node twice": (lambda c: c[Section.NODES].append(c[Section.NODES][0]), "node a occurs twice"),
    "a record twice": (lambda c: c[Section.RECORDS].append(c[Section.RECORDS][0]), "occurs twice"),
    "an assignment twice": (lambda c: c[Section.ASSIGNMENTS].append(c[Section.ASSIGNMENTS][0]), "occurs twice"),
    "a floor twice": (lambda c: c[Section.FLOORS].append(c[Section.FLOORS][0]), "the floor of"),
    "an answer twice": (lambda c: c[Section.RESPONSES].append(c[Section.RESPONSES][0]), "the result of request"),
    "an audit entry twice": (lambda c: c[Section.AUDIT].append(c[Section.AUDIT][0]), "audit entry 1"),
    "a budget twice": (lambda c: c[Section.BUDGETS].append(c[Section.BUDGETS][0]), "the budget of"),
    "an assignment of nothing": (
        lambda c: c[Section.ASSIGNMENTS].insert(0, Assignment("z", 0, Phase.WAITING, ticket=1)),
        "z is assigned and not defined",
    ),
    "another node": (
        lambda c: c[Section.NODES].insert(0, replace(c[Section.NODES].pop(0), nonce="x")),
        "the nodes do not match their digest",
    ),
}


@pytest.mark.parametrize("name", WRONG)
def test_impossible_records_are_rejected_by_name(name: str):
    """The bytes are intact, so the writer was faulty and the state must not be used."""
    damage, words = WRONG[name]
    head, items = sections(machine().state)

    damage(items)

    with pytest.raises(ValueError, match=words):
        restore(head, items)


def test_duplicate_token_is_rejected():
    """The state machine exists to prevent two holders under one token."""
    head, items = sections(cluster("a", resources=["r1", "r2"]).state)
    one, other = items[Section.ASSIGNMENTS]
    assert isinstance(one, Assignment) and isinstance(other, Assignment)

    items[Section.ASSIGNMENTS] = [one, replace(other, holder=one.holder)]

    with pytest.raises(ValueError, match="token or ticket occurs twice"):
        restore(head, items)


def test_a_holder_that_never_joined_is_refused():
    """Nodes are never forgotten."""
    head, items = sections(cluster("a", resources=["r1"]).state)
    items[Section.NODES].clear()

    with pytest.raises(ValueError, match="r1 is held by a, which does not exist"):
        restore(head, items)


def test_verify_finds_corruption_that_restore_does_not_check():
    """Restoring takes digests from the head. `verify` computes them, and takes longer."""
    head, items = sections(cluster("a", resources=["r1", "r2"]).state)
    one, other = items[Section.ASSIGNMENTS]
    assert isinstance(other, Assignment) and other.holder is not None
    other = replace(other, holder=replace(other.holder, condition=Condition.STUCK))

    state = restore(head, items | {Section.ASSIGNMENTS: [one, other]})

    assert verify(state) == ["the digest of assignments does not match its records"]
    assert verify(restore(replace(head, next_number=1), items)) != []


def test_states_are_swapped_in_place():
    """Other threads keep reading the same object."""
    shared, restored = machine().state, through_bytes(cluster("a", resources=["r9"]).state)
    before, after = shared.digest, restored.digest

    shared.swap_with(restored)

    assert (shared.digest, restored.digest) == (after, before)
    assert list(shared.records) == ["r9"]
    assert check(shared) == check(restored) == []


def test_a_state_is_emptied_in_steps():
    """To free a million records takes as long as to read them."""
    state = cluster("a", resources=numbered(1200), checked=False).state

    steps = sum(1 for _ in state.empty())

    assert steps > 100
    assert (len(state.records), len(state.assignments)) == (0, 0)
    assert all(len(queue) == 0 for queue in state.index.queues())


def test_header_with_different_sections_is_rejected():
    """This version does not know the section, so it cannot leave it out."""
    head, _ = sections(machine().state)
    written = msgspec.msgpack.encode(msgspec.to_builtins(head) | {"counts": {"plans": 1}, "digests": {}})

    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(written, type=Head)
