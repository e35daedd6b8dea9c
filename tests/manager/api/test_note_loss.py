"""`Hold.note_loss`, on real nodes in virtual time."""

import asyncio

import pytest

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


async def start(cluster, at_close=lambda hold: None):
    """Return a node that holds one resource, a second node, and that resource's holds."""
    holds = []

    async def handler(hold):
        holds.append(hold)
        hold.ready()
        try:
            await asyncio.Future()
        finally:
            at_close(hold)

    a, b = await cluster.start_pair(lambda drm: drm.handler("bot", handler))
    await a.add(Resource("bot", kind="bot"))
    await b.uncordon("b")
    await asyncio.sleep(1)
    return a, b, holds


@with_cluster
async def test_loss_is_counted_and_logged_without_secrets(cluster):
    a, b, [hold] = await start(cluster)

    hold.note_loss(f"rejected by {hold.secret('hunter2-token')}\nforged", 3)

    [text] = cluster.logged("message.lost")
    assert text.startswith("lost 3 messages: rejected by {redacted}")
    assert "resource=bot" in text and "\n" not in text
    assert a.status()["messages"]["discarded_messages"] == 3
    assert (await b.activity())["messages"]["discarded_messages"] == 3


@pytest.mark.slow
@with_cluster
async def test_losses_are_logged_when_they_double_or_after_ten_minutes(cluster):
    a, _, [hold] = await start(cluster)

    for _ in range(100):
        hold.note_loss("too old")
    in_burst = len(cluster.logged("message.lost"))
    await asyncio.sleep(600)
    hold.note_loss("too old")

    assert in_burst == 7
    assert "(101 so far)" in cluster.logged("message.lost")[-1]
    assert a.status()["messages"]["discarded_messages"] == 101


@with_cluster
async def test_loss_at_a_stop_is_in_its_total(cluster):
    a, _, _ = await start(cluster, lambda hold: hold.node == "a" and hold.note_loss("cancelled", 2))

    await a.stop()

    [text] = cluster.logged("node.messages_lost")
    assert "'bot' (2)" in text


@with_cluster
async def test_loss_is_counted_after_the_hold_has_ended(cluster):
    a, _, [hold] = await start(cluster)
    await a.remove("bot")
    await asyncio.sleep(1)

    hold.note_loss("cancelled")

    assert not hold.valid
    assert a.status()["messages"]["discarded_messages"] == len(cluster.logged("message.lost")) == 1


@with_cluster
async def test_zero_and_invalid_counts_report_nothing(cluster):
    a, _, [hold] = await start(cluster)

    hold.note_loss("nothing", 0)
    with pytest.raises(ValueError, match="negative"):
        hold.note_loss("why", -1)
    with pytest.raises(TypeError, match="number of messages, not str"):
        hold.note_loss(2, "why")

    assert a.status()["messages"]["discarded_messages"] == len(cluster.logged("message.lost")) == 0
