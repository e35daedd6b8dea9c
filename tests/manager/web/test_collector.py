"""A web worker without the node never reports metrics of its own, which would say that there is no quorum."""

import asyncio
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from pydrm import ResourceManager
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.monitoring.prometheus import exposed
from tests.support.waiting import PATIENCE_S, until


@pytest.fixture(autouse=True)
def web_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pydrm.manager.web.process.is_web_worker", lambda: True)
    monkeypatch.setattr("pydrm.manager.web.remote_node._QUERY_TIMEOUT_S", PATIENCE_S)


def families(text: str) -> list[tuple[str, str, str]]:
    return [(one.name, one.type, one.documentation) for one in text_string_to_metric_families(text)]


def test_worker_without_the_node_reports_the_metrics_of_the_node(tmp_path: Path) -> None:
    first, second = (ResourceManager(cluster="test", node="a", data_dir=tmp_path, lease_ttl=30) for _ in range(2))
    collector = second.collector()

    async def scenario() -> tuple[str, str]:
        async with first.lifespan():
            await until(lambda: "pydrm_cluster_nodes" in exposed(first.collector()))
            async with second.lifespan():
                # Here both workers share an event loop, which the scrape must not block.
                return await asyncio.to_thread(exposed, collector), exposed(first.collector())

    forwarded, own = asyncio.run(scenario())

    assert "\npydrm_has_majority 1.0\n" in forwarded
    assert "\npydrm_elections_won_total 1.0\n" in forwarded
    assert families(forwarded) == families(own)


def test_worker_reports_nothing_until_it_has_taken_over_from_an_unreachable_one(tmp_path: Path) -> None:
    drm = ResourceManager(cluster="test", node="a", data_dir=tmp_path)
    collector = drm.collector()

    async def scenario() -> None:
        other_worker = LocalDisk().lock(tmp_path / "web-a")
        async with drm.lifespan():
            assert exposed(collector) == ""

            other_worker.release()
            await until(lambda: "\npydrm_has_majority 1.0\n" in exposed(collector))

    asyncio.run(scenario())
