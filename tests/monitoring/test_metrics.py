"""
The metrics of a node, as Prometheus gets them.
"""

import asyncio
import subprocess
from itertools import cycle
from pathlib import Path

from prometheus_client import CollectorRegistry

from pydrm import Hold, HttpPoll, Message, Resource, ResourceManager, Temporary
from pydrm.agent.move_log import _LOSS_REASONS
from pydrm.monitoring.instruments import OTHERS, Histogram, Tally
from tests.monitoring.scraping import promtool, read_until, values


def test_node_exports_resource_and_health_metrics():
    drm = ResourceManager(cluster="orders", node="a")

    @drm.handler("works")
    async def works(hold: Hold) -> None:
        hold.ready()
        await asyncio.Event().wait()

    @drm.handler("fails")
    async def fails(hold: Hold) -> None:
        raise Temporary("not now", delay=0.01)

    async def run() -> None:
        async with drm:
            await drm.add(
                Resource("r1", kind="works"),
                Resource("r2", kind="works"),
                Resource("r3", kind="fails", budget="api.example.com"),
            )
            read = await read_until(drm, lambda read: read.get("pydrm_reconnects_total api.example.com", 0) > 2)
            assert read["pydrm_held_resources open"] == read["pydrm_cluster_resources open"] == 2
            assert read["pydrm_cluster_resources failing"] == 1
            assert read["pydrm_cluster_unheld_seconds"] == 0
            assert read["pydrm_cluster_nodes alive"] == 1
            assert read["pydrm_has_majority"] == read["pydrm_is_leader"] == read["pydrm_elections_won_total"] == 1
            renewed = await read_until(drm, lambda read: read["pydrm_lease_left_seconds_count"] > 0)
            assert 0 < renewed["pydrm_lease_left_seconds_sum"] / renewed["pydrm_lease_left_seconds_count"] < 2

    asyncio.run(run())


def test_component_metrics_are_exported_without_per_resource_labels(tmp_path: Path):
    drm = ResourceManager(cluster="orders", node="a", data_dir=tmp_path)
    responses = cycle(
        [b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi", b"HTTP/1.1 429 Slow down\r\nRetry-After: 9\r\n\r\n"]
    )

    @drm.on_message("prices")
    async def prices(message: Message) -> None: ...

    async def response(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(next(responses))
        writer.close()

    async def run() -> None:
        async with await asyncio.start_server(response, "127.0.0.1", 0) as server, drm:
            host = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            await drm.add(HttpPoll("btc-price", url=f"http://{host}/", interval=0.01, on_response="prices"))
            # Counted at once on the holder; the cluster knows it a moment later.
            read = await read_until(drm, lambda read: read.get(f"pydrm_cluster_held_back_seconds {host}", 0) > 0)
            assert read[f"pydrm_cluster_held_back_seconds {host}"] <= 9
            assert read[f"pydrm_refusals_total {host}"] == 1
            assert read["pydrm_callback_seconds_count"] == 1
            assert read["pydrm_disk_sync_seconds_sum"] > 0
            assert not any("btc-price" in name for name in read)
            await read_until(drm, lambda read: read["pydrm_loop_lag_seconds_count"] > 0)

    asyncio.run(run())


def test_a_node_that_does_not_run_says_that_it_has_no_lease():
    drm = ResourceManager(cluster="orders", node="a")

    read = values(asyncio.run(drm.probes().answer("/metrics")).body)

    assert read["pydrm_has_lease"] == read["pydrm_has_majority"] == read["pydrm_is_impaired"] == 0
    assert not any(name.startswith("pydrm_cluster") for name in read)


def test_counters_with_fixed_labels_start_at_zero():
    """Prometheus' `increase` misses the count with which a series appears."""
    drm = ResourceManager(cluster="orders", node="a")
    # A move after an exit is counted as a failover.
    expected = {f"pydrm_moves_total {reason}": 0 for reason in _LOSS_REASONS if reason != "exit"}
    expected |= {"pydrm_reconnects_total others": 0, "pydrm_refusals_total others": 0}

    async def run() -> list[dict[str, float]]:
        before_start = values((await drm.probes().answer("/metrics")).body)
        async with drm:
            return [before_start, values((await drm.probes().answer("/metrics")).body)]

    for read in asyncio.run(run()):
        counters = ("pydrm_moves", "pydrm_reconnects", "pydrm_refusals")
        assert {name: value for name, value in read.items() if name.startswith(counters)} == expected


def test_metrics_pass_promtool():
    drm = ResourceManager(cluster="orders", node="a")

    async def run() -> str:
        async with drm:
            return (await drm.probes().answer("/metrics")).body

    text = asyncio.run(run())
    found = subprocess.run([promtool(), "check", "metrics"], input=text, capture_output=True, text=True, check=False)

    assert (found.stdout, found.stderr, found.returncode) == ("", "", 0)


def test_an_app_can_have_the_metrics_in_a_registry_of_its_own():
    registry = CollectorRegistry(auto_describe=True)

    registry.register(ResourceManager(cluster="orders", node="a").collector())

    assert registry.get_sample_value("pydrm_info", {"cluster": "orders", "node": "a"}) == 1


def test_labels_beyond_the_first_hundred_are_merged():
    """A definition may have a host of its own for each resource."""
    tally = Tally()
    for number in range(200):
        tally.record(f"{number}.example.com")
    tally.record("7.example.com")

    counts = tally.by_label()

    assert len(counts) == 101
    assert (counts["7.example.com"], counts[OTHERS]) == (2, 100)


def test_histogram_bucket_bounds_are_inclusive():
    histogram = Histogram((0.1, 1.0))

    for value in (0.1, 0.5, 7.0):
        histogram.record(value)

    assert (histogram.counts, histogram.total) == ([1, 1, 1], 7.6)
