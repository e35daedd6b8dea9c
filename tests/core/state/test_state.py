"""`State`: the digest, concurrent reads and other guarantees."""

from itertools import permutations

import pytest
from msgspec import Struct
from msgspec.structs import replace

from pydrm.core.state.client_sessions import Floor, Remembered
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.budgets import Budget, Cooldown
from pydrm.core.state.records.definitions import Definition, Record
from pydrm.core.state.records.settings import Settings, Voter
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State, digest_of
from pydrm.core.tables.table import ShortTable, Table, fingerprint
from tests.core.build import add, cluster, remove
from tests.core.random_log import RandomLog


def record(id: str, revision: int = 1) -> Record:
    return Record(Definition(id, "websocket", b"{}"), revision)


@pytest.mark.parametrize("kind", [Table, ShortTable])
def test_table_digest_is_independent_of_insertion_order(kind: type[Table[str, Record]]):
    """A replica that read a snapshot has them in another order than one that replayed the log."""
    digests = set()
    for order in permutations(["r1", "r2", "r3"]):
        table = kind()
        for id in order:
            table.put(id, record(id))
        digests.add(table.digest)

    assert len(digests) == 1


@pytest.mark.parametrize("kind", [Table, ShortTable])
def test_table_digest_depends_only_on_current_contents(kind: type[Table[str, Record]]):
    """Replaced and dropped records leave no trace."""
    table = kind()
    table.put("r1", record("r1"))
    alone = table.digest

    table.put("r2", record("r2"))
    table.put("r1", record("r1", revision=9))
    assert table.digest != alone
    table.put("r1", record("r1"))
    table.drop("r2")
    table.drop("r2")

    assert table.digest == alone
    table.drop("r1")
    assert table.digest == 0


def test_every_field_of_a_record_is_in_its_fingerprint():
    """A field that is not in the digest may differ between replicas without notice."""
    machine = cluster("a", resources=["r1"], overlap=True)
    machine.join("b")
    machine.force("r1")
    machine.apply(remove("r1"))
    machine.apply(add("r1"))
    records: list[Struct] = [
        Settings("orders", (Voter("a", "1", "a.example:7000"),), 2000),
        machine.record("r1"),
        machine.record("r1").definition,
        machine.assignment("r1"),
        machine.claim("r1"),
        machine.state.nodes["a"],
        machine.state.audit[1],
        Budget("g", 1.0, 2, 3.0, 4, (5,), 6, (Cooldown(7, 8, "429"),)),
        Cooldown(7, 8, "429"),
        Floor(("a", 1), 7),
        Remembered(("a", 1), 8, Done(missing=("r1",))),
        Remembered(("a", 1), 8, Rejected(Reason.STALE)),
        Done(missing=("r1",)),
        Rejected(Reason.STALE),
    ]

    for original in records:
        for name in original.__struct_fields__:
            changed = replace(original, **{name: _another(getattr(original, name))})
            assert fingerprint(changed) != fingerprint(original), f"{type(original).__name__}.{name}"


def _another(value: object) -> object:
    match value:
        case bool():
            return not value
        case int() | float():
            return value + 1
        case str():
            return value + "x"
        case bytes():
            return value + b"x"
        case tuple():
            return value[1:] if value else (cluster("f", resources=["r9"]).claim("r9"),)
        case None:
            return cluster("f", resources=["r9"]).claim("r9")
        case Definition():
            return replace(value, id="another")
        case Condition():
            return Condition.STUCK if value is not Condition.STUCK else Condition.OPEN
        case Done() | Rejected():
            return Rejected(Reason.BUG)
        case Struct():
            return None
        case _:
            return next(member for member in type(value) if member is not value)  # type: ignore[attr-defined]


def test_digests_are_equal_only_for_equal_logs():
    """Each command that changes something changes the digest."""
    digests = []
    machine = cluster("a", "b")
    for command in (add("r1"), add("r2"), remove("r1"), add("r1", url="ws://x")):
        machine.apply(command)
        digests.append(machine.digest)

    assert len(set(digests)) == 4
    assert cluster("a", "b", resources=["r1"]).digest == digests[0]


def test_an_empty_state_has_a_digest_too():
    """Replicas compare it at index 0 as at any other."""
    assert State().digest == State().digest
    assert 0 <= State().digest < 2**128


def test_held_by_lists_all_possible_handles_in_token_order():
    """Covers holders, targets and forcibly released holders."""
    machine = cluster("a", resources=["r1", "r2", "r3"], overlap=True)
    machine.join("b")
    assert machine.target("r3").node == "b"
    machine.force("r1")

    assert machine.state.held_by("a", 1) == [("r1", 0), ("r2", 0), ("r3", 0)]
    assert machine.state.held_by("b", 2) == [("r3", 0), ("r1", 0)]
    assert machine.state.held_by("b", 1) == []
    assert [machine.state.held_count(*who) for who in (("a", 1), ("b", 2), ("b", 1))] == [3, 2, 0]


def test_only_the_newest_incarnation_whose_lease_has_not_ended_is_current():
    """Commands of all others are refused."""
    machine = cluster("a", "b")
    machine.restart("a")
    machine.expire("b")

    assert machine.state.is_current(("a", 3))
    assert not machine.state.is_current(("a", 1))
    assert not machine.state.is_current(("b", 2))
    assert not machine.state.is_current(("c", 0))


@pytest.mark.parametrize("seed", range(3))
def test_digest_parts_are_not_affected_by_later_entries(seed):
    """A status keeps them, and another thread hashes them later."""
    log = RandomLog(seed, newest=True)

    taken = [(log.state.digest_parts, log.state.digest) for _ in log.go_on(400)]

    assert [digest_of(parts) for parts, _ in taken] == [digest for _, digest in taken]
