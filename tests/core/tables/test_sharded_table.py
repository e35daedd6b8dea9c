"""Tables with up to a million rows: equivalent to `Table`, and not tracked by the GC."""

import gc
import threading
from random import Random

import pytest

from pydrm.core.state.records.assignments import Assignment, Phase
from pydrm.core.state.records.definitions import Definition, Record
from pydrm.core.state.records.tables import AssignmentTable, RecordTable
from pydrm.core.tables.sharded_table import SHARDS
from pydrm.core.tables.table import Table
from tests.core.build import add, cluster, numbered


def record(id: str, revision: int = 1) -> Record:
    return Record(Definition(id, "websocket", b"{}"), revision)


def waiting(id: str, slot: int, ticket: int) -> Assignment:
    return Assignment(id, slot, Phase.WAITING, ticket=ticket)


@pytest.mark.parametrize("seed", range(5))
def test_sharded_table_matches_a_plain_table(seed: int):
    """Sharding affects only the iteration order."""
    random = Random(seed)
    table: Table[tuple[str, int], Assignment] = Table()
    sharded = AssignmentTable()
    for ticket in range(2000):
        key = (f"r{random.randrange(300)}", random.choice([0, 0, 0, 1]))
        assert sharded.get(key) == table.get(key)
        assert (key in sharded) == (key in table)
        if random.random() < 0.6:
            table.put(key, waiting(*key, ticket))
            sharded.put(key, waiting(*key, ticket))
        else:
            table.drop(key)
            sharded.drop(key)

        assert sharded.digest == table.digest
    assert dict(sharded.items()) == dict(table)
    assert sorted(sharded) == sorted(sharded.keys()) == sorted(table)
    assert len(sharded.values()) == len(sharded) == len(table)


def test_a_write_returns_the_record_that_it_replaced():
    """The index needs the old record."""
    table = RecordTable()

    assert table.put("r1", record("r1")) is None
    assert table.put("r1", record("r1", 2)) == record("r1", 1)
    assert table.drop("r1") == record("r1", 2)
    assert table.drop("r1") is None


def test_a_missing_key_is_reported_as_in_a_dict():
    """Also for an id that cannot be encoded."""
    table = RecordTable()

    assert table.get("\udc80") is None
    with pytest.raises(KeyError, match="r1"):
        table["r1"]


def test_numbered_ids_are_evenly_distributed():
    """No shard is large enough for a resize to cause a noticeable pause."""
    table = RecordTable()
    for id in numbered(20480, prefix="resource-"):
        table.put(id, record(id))

    assert max(map(len, table.share())) < 3 * 10


def test_shared_records_are_a_point_in_time_view():
    """Later writes do not affect the view, even if the table is shared again."""
    table = RecordTable()
    for id in numbered(100):
        table.put(id, record(id))

    first = table.share()
    table.put("r0001", record("r0001", 2))
    table.drop("r0002")
    second = table.share()
    table.put("r0001", record("r0001", 3))
    table.put("r0100", record("r0100"))

    assert sorted(row.definition.id for shard in first for row in shard) == numbered(100)
    assert {row.revision for shard in first for row in shard} == {1}
    assert sum(map(len, second)) == 99
    assert {row.revision for shard in second for row in shard} == {1, 2}
    assert (len(table), table["r0001"].revision) == (100, 3)


def test_loading_a_record_leaves_the_digest_to_the_caller():
    """The snapshot already has the digest."""
    table = RecordTable()

    assert table.load("r1", record("r1"))
    assert not table.load("r1", record("r1", 2))
    assert table["r1"] == record("r1")
    assert table.digest == 0


def test_table_is_cleared_in_steps():
    """Freeing a million records at once would stall the node."""
    table = RecordTable()
    for id in numbered(100):
        table.put(id, record(id))
    shards = len(table.share())

    assert len(list(table.empty())) == shards
    assert (len(table), table.digest) == (0, 0)


@pytest.mark.slow
def test_full_read_is_safe_during_concurrent_writes():
    """Each list is consistent on its own; two lists may be from different moments."""
    table = RecordTable()
    done = threading.Event()

    def write() -> None:
        for round in range(300):
            for id in numbered(100):
                table.put(id, record(id, round)) if round % 3 else table.drop(id)
        done.set()

    writer = threading.Thread(target=write)
    writer.start()
    while not done.is_set():
        assert all(name == row.definition.id for name, row in table.items())
        assert len(table.values()) <= 100
    writer.join()


@pytest.mark.slow
def test_resources_add_no_tracked_objects_except_shards():
    """The GC visits every tracked object, and the node stalls meanwhile."""
    machine = cluster("a", "b", "c", resources=numbered(100), checked=False)

    def seen() -> int:
        gc.collect()
        return len(gc.get_objects())

    few = seen()
    for start in range(0, 5000, 500):
        machine.apply(add(*(f"more-{number}" for number in range(start, start + 500))))

    assert seen() - few < 2 * SHARDS + 100 < 5000  # of the records and of the assignments
