"""When the last node stops, no next holder waits for its `on_released` hooks, or sends its waiting events."""

import asyncio
import threading

import pytest

from pydrm import Hold, Resource, ResourceManager, Webhook
from tests.handlers.webhook.customer import Receiver
from tests.handlers.webhook.customer import hook as webhook
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.failure_rules.third_party import SIGNING_KEY
from tests.support.virtual_time import VirtualHost, VirtualTime


def stop_with(hook, resources: int) -> ResourceManager:
    async def program(clock: VirtualTime) -> ResourceManager:
        drm = ResourceManager(cluster="c", node="a", host=VirtualHost(clock, 1))
        drm.on_released(hook)

        @drm.handler("line")
        async def line(hold: Hold) -> None:
            hold.ready()
            await asyncio.Event().wait()

        async with drm:
            await drm.add(Resource(f"r{number}", kind="line") for number in range(resources))
            await asyncio.sleep(2)
        return drm

    with VirtualTime() as clock:
        return clock.run(program(clock))


@pytest.mark.costly
def test_blocking_hook_runs_for_every_resource():
    saved = []

    def save(hold) -> None:
        threading.Event().wait(0.1)
        saved.append(hold.valid)

    stop_with(save, 600)

    assert saved == [True] * 600


def test_hung_hook_is_cancelled_within_drain_timeout_and_the_node_resigns(caplog):
    async def hang(hold: Hold) -> None:
        await asyncio.Event().wait()

    drm = stop_with(hang, 1)

    assert "on_released took longer than 19.5 s and was cancelled" in caplog.text
    assert [row["state"] for row in drm.status()["nodes"]] == ["left"]


@pytest.mark.parametrize(("has_directory", "events", "errors"), [(False, 2, 1), (False, 0, 0), (True, 2, 0)])
def test_deliveries_that_end_with_the_node_are_logged(tmp_path, caplog, has_directory, events, errors):
    async def program() -> None:
        async with ResourceManager(cluster="c", node="a", data_dir=tmp_path if has_directory else None) as drm:
            await drm.add(
                Webhook("hook", url="http://127.0.0.1:9/", topics=["orders"], secret=SIGNING_KEY, allow=["127.0.0.1"])
            )
            await drm.pause("hook")
            for number in range(events):
                await drm.publish("orders", number)

    asyncio.run(program())

    assert caplog.text.count("so 2 waiting or failed deliveries will never be sent") == errors
    assert sum(record.levelname == "ERROR" for record in caplog.records) == errors


async def publish_and_stop(cluster, receiver, events, *, ordered=False, **settings):
    drm = await cluster.start_node(lambda drm: None, **settings)
    await drm.add(webhook(f"http://{await cluster.serve_http(receiver.respond)}/", ordered=ordered))
    for number in range(events):
        await drm.publish("orders", number)
    await drm.stop()


@pytest.mark.parametrize("events", [1, 50])
@with_cluster
async def test_node_without_a_directory_delivers_its_events_before_it_stops(cluster, events):
    receiver = Receiver(takes_s=0.5)

    await publish_and_stop(cluster, receiver, events)

    assert sorted(int(one.body) for one in receiver.events) == list(range(events))
    assert cluster.logged("webhook.dropped") == []


@with_cluster
async def test_stop_waits_for_a_backlog_for_a_quarter_of_drain_timeout(cluster):
    receiver = Receiver(takes_s=2)

    await publish_and_stop(cluster, receiver, 10, ordered=True)

    assert [int(one.body) for one in receiver.events] == [0, 1, 2]
    [error] = cluster.logged("webhook.dropped")
    assert "so 7 waiting or failed deliveries" in error


@with_cluster
async def test_stop_does_not_wait_for_a_failing_receiver(cluster):
    """A wait would last long enough for the first retries."""
    receiver = Receiver(to_events=(503, {}))

    await publish_and_stop(cluster, receiver, 50, ordered=True, drain_timeout=400)

    assert len(receiver.events) == 1


@with_cluster
async def test_node_with_a_directory_leaves_its_backlog_for_the_next_start(cluster, tmp_path):
    receiver = Receiver(takes_s=2)

    await publish_and_stop(cluster, receiver, 10, ordered=True, data_dir=tmp_path)

    assert len(receiver.events) <= 1
