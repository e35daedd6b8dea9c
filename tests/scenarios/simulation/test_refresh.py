"""`refresh` and the mass-deletion guard in whole clusters, while the source moves or its holder fails."""

import asyncio
from typing import Any

import pytest

from pydrm import Refreshed, Resource, ResourceManager
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS, TTL_S

FETCH_S = 0.2


class Service:
    """Three voters and a non-voting node, with a source that reads `rows` and never polls."""

    def __init__(self, rows: str) -> None:
        self.rows = rows
        self.fetches = 0
        self.cluster = SimulatedCluster(1, workers=1, lease_ttl=TTL_S, set_up=self._set_up)
        CLUSTERS.append(self.cluster)
        self.cluster.run(2.0)
        self.cluster.add(Resource("feed", kind="source.table", poll=0, defaults={"kind": "idle"}), via="a")
        self.cluster.run(2.0)

    def _set_up(self, drm: ResourceManager, host: object) -> None:
        service = self

        @drm.handler
        async def idle(hold: Any) -> None:
            hold.ready()
            await asyncio.Event().wait()

        @drm.source("table")
        class Table:
            async def fetch_resources(self) -> list[dict[str, str]]:
                service.fetches += 1
                rows = [{"id": id} for id in service.rows]
                await asyncio.sleep(FETCH_S)
                return rows

    def manager(self, name: str) -> ResourceManager:
        manager = self.cluster.nodes[name].manager
        assert manager is not None
        return manager

    def holder(self, via: str = "w1") -> str:
        return str(self.manager(via).why("feed")["holder"])

    def others(self) -> list[str]:
        return [name for name in self.cluster.nodes if name != self.holder()]

    def refresh(self, via: str, *, force: bool = False) -> list[tuple[Refreshed, str]]:
        """Start a call. When it returns, the list gets its result, and the resources that node *via* sees then."""
        drm, seen, loop = self.manager(via), [], self.cluster.nodes[via].host.app

        async def call() -> None:
            result = await drm.refresh("feed", force=force, timeout=30)
            seen.append(
                (result, "".join(row["id"] for row in drm.resources() if row["kind"] == "idle" and drm.get(row["id"])))
            )

        loop.call_soon(lambda: loop.create_task(call()))
        return seen


def test_every_node_sees_the_list_when_its_call_returns_and_calls_share_fetches() -> None:
    service = Service("ab")
    service.rows, service.fetches = "bc", 0

    calls = [service.refresh(name) for name in service.cluster.nodes for _ in range(300)]
    service.cluster.run(2.0)

    assert calls == [[(Refreshed(), "bc")]] * 1200
    assert service.fetches <= 2


def test_a_fetch_that_began_before_the_call_does_not_count() -> None:
    service = Service("a")
    first, second = service.others()[:2]
    service.refresh(first)
    service.cluster.run(FETCH_S / 2)
    service.rows = "ab"

    call = service.refresh(second)
    service.cluster.run(2.0)

    assert call == [(Refreshed(), "ab")]


@pytest.mark.parametrize("fault", ["kill", "pause", "stop", "move", "cut"])
def test_a_call_continues_with_the_next_holder(fault: str) -> None:
    service = Service("a")
    cluster, holder, others = service.cluster, service.holder(), service.others()
    service.rows = "ab"
    calls = [service.refresh(name) for name in others]
    cluster.run(FETCH_S / 2)

    if fault == "move":
        cluster.move("feed", others[0], via=others[0])
    elif fault == "cut":
        for other in others:
            cluster.cut(holder, other)
            cluster.cut(other, holder)
    else:
        getattr(cluster, fault)(holder)
    cluster.run(4 * TTL_S)

    assert service.holder(others[0]) != holder
    assert calls == [[(Refreshed(), "ab")]] * 3


def test_a_wrong_list_is_still_blocked_after_a_failover() -> None:
    service = Service("ab")
    via = service.others()[0]
    service.rows = "wxyz"
    service.refresh(via)
    service.cluster.run(2.0)

    service.cluster.kill(service.holder())
    blocked = service.refresh(via)
    service.cluster.run(4 * TTL_S)
    forced = service.refresh(via, force=True)
    service.cluster.run(3.0)

    assert [(result.withheld, ids) for result, ids in blocked + forced] == [(2, "abwxyz"), (0, "wxyz")]
