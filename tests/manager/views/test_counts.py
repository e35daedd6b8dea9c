"""The counts in the status and the metrics come from the index, and equal those of a full scan."""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable

import pytest

from pydrm import Hold, Permanent, Resource, ResourceManager
from pydrm.core.commands.resources import PauseResources
from pydrm.core.state.records.assignments import Condition
from pydrm.core.tables.sharded_table import ShardedTable
from pydrm.manager.views.rows import held_counts, node_rows, resource_counts
from pydrm.manager.views.status import unmet_constraints
from tests.core.build import cluster, numbered, remove, through_bytes
from tests.core.decide.capabilities import add
from tests.core.timed_cluster import timed_cluster
from tests.manager.views.reports import reported
from tests.support.waiting import until


def steps(work: Callable[[], object]) -> int:
    """Count the lines of Python that *work* executes."""
    count, previous = 0, sys.gettrace()

    def trace(*_: object) -> Callable[..., object]:
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(previous)
    return count


def test_counts_equal_a_scan_and_survive_a_snapshot() -> None:
    built = cluster("a", "b", resources=numbered(12))
    for id, condition in zip(
        numbered(8), [Condition.OPEN, Condition.OPEN, Condition.RETRYING, Condition.FAILED] * 2, strict=True
    ):
        reported(built, id, condition)
    *_, paused, removed = numbered(12)
    built.apply(PauseResources((paused,)))
    built.release(paused)
    built.apply(remove(removed))
    holders = [one.holder for one in built.state.assignments.values() if one.holder is not None]

    for state in (built.state, through_bytes(built.state)):
        counts = {"total": 12, "held": 10, "open": 4, "failing": 4, "unheld": 0, "moving": 1, "parked": 1}
        assert resource_counts(state) == counts
        for row in node_rows(state, []):
            conditions = Counter(holder.condition.value for holder in holders if holder.node == row["node"])
            assert held_counts(state, row["node"], row["incarnation"]) == conditions
            assert row["held"] == conditions.total()


def test_anti_affinity_groups_with_the_same_layout_are_checked_once() -> None:
    def cost(pairs: int) -> int:
        built = timed_cluster(2)
        for name in numbered(pairs):
            add(built, f"{name}-1", f"{name}-2", apart=name)
        return steps(lambda: unmet_constraints(built.state))

    assert cost(20) == cost(2)


def test_status_and_probes_scan_no_table(monkeypatch: pytest.MonkeyPatch) -> None:
    drm = ResourceManager(cluster="orders", node="a")

    @drm.handler("idle")
    class Idle:
        async def open(self, hold: Hold) -> None:
            if hold.resource.id == "failing":
                raise Permanent("rejected")

        async def close(self, hold: Hold) -> None: ...

    async def scenario() -> None:
        async with drm:
            await drm.add(*(Resource(id, kind="idle") for id in ("open", "failing", "paused")))
            await drm.add(Resource("unassigned", kind="idle", requires={"zone": "none"}))
            await drm.pause("paused")
            counts = {"total": 4, "held": 2, "open": 1, "failing": 1, "unheld": 1, "moving": 0, "parked": 1}
            await until(lambda: drm.status()["resources"] == counts)
            scanners: list[str] = []
            copies = ShardedTable._copies

            def record(table: ShardedTable) -> object:
                frame = sys._getframe()
                while frame := frame.f_back:
                    if frame.f_code.co_name in ("status_of", "reading_of", "health_of"):
                        scanners.append(frame.f_code.co_name)
                return copies(table)

            monkeypatch.setattr(ShardedTable, "_copies", record)

            drm.status()
            responses = [await drm.probes().answer(path) for path in ("/livez", "/readyz", "/metrics")]

            assert [response.status for response in responses] == [200, 200, 200]
            assert 'pydrm_held_resources{condition="open"} 1.0' in responses[2].body
            assert scanners == []

    asyncio.run(scenario())
