"""Polls with `checkpoint_lookback`, judged by the items that arrive and the requests that the server gets."""

import asyncio
import random
from datetime import UTC, datetime

import pytest

from pydrm import HttpPoll
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.built_in_kinds.scripted_poll import Script

pytestmark = pytest.mark.slow

START_S = 1_700_000_000
PAGES = {"checkpoint_field": "items.0.at", "next_page": "next", "page_parameter": "page"}
# How an API writes a time, and ten seconds in that unit.
FORMATS = {
    "seconds": (int, 10),
    "milliseconds": (lambda at_s: int(at_s) * 1000, 10_000),
    "ISO 8601": (lambda at_s: datetime.fromtimestamp(int(at_s), UTC).strftime("%Y-%m-%dT%H:%M:%S.000Z"), 10),
}


@pytest.mark.parametrize("name", FORMATS)
@with_cluster
async def test_late_items_arrive_behind_an_exclusive_parameter(cluster, name):
    """Nothing from before the start arrives, and a quiet poll doesn't call its callback."""
    (written, lookback), chance, saved = FORMATS[name], random.Random(1), []
    start, began_at = written(START_S), cluster.clock.wall()
    items = [
        {"id": n, "at": written(START_S + n * 0.7), "listed_at": began_at + n * 0.7 + chance.uniform(0, 3)}
        for n in range(-5, 400)
    ]

    def answer(query):
        since, page = type(start)(query["since"]), int(query.get("page", 0))
        listed = [one for one in reversed(items) if one["at"] > since and one["listed_at"] < cluster.clock.wall()]
        return {"items": listed[page * 20 :][:20], "next": page + 1 if listed[page * 20 + 20 :] else None}

    poll = Script(answer, lambda response: saved.extend(one["id"] for one in response.data["items"]))
    await poll.run(cluster, interval=5, checkpoint_start=start, checkpoint_lookback=lookback, **PAGES)
    await asyncio.sleep(300)
    deliveries = len(saved)
    await asyncio.sleep(60)

    assert {*saved} == {one["id"] for one in items if one["at"] > start}
    assert len(saved) == deliveries
    assert poll.checkpoint == str(items[-1]["at"])


@with_cluster
async def test_edit_of_the_lookback_keeps_the_checkpoint_and_begins_at_the_first_page(cluster):
    poll = Script(lambda query: {"items": [{"at": 2000}], "next": 2})
    url = f"http://{await cluster.serve_http(poll.respond)}/?since={{checkpoint}}"
    drm = await cluster.start_node(poll.register)
    fields = {"url": url, "interval": 3600, "decode": "json", "max_pages": 1, **PAGES}
    await drm.add(HttpPoll("p", **fields))
    await drm.set_checkpoint("p", 1000)
    await asyncio.sleep(10)
    poll.queries.clear()

    for lookback in (60.0, 5, None):
        await drm.add(HttpPoll("p", checkpoint_lookback=lookback, **fields))
        await asyncio.sleep(10)

    assert poll.queries == [{"since": "940"}, {"since": "995"}, {"since": "1000"}]
    assert drm.get_checkpoint("p") == "1000"


@with_cluster
async def test_checkpoint_that_is_a_token_fails_the_poll_and_is_not_saved(cluster):
    poll = await Script(lambda query: {"items": [{"at": "evt_7"}]}).run(cluster, checkpoint_lookback=60, **PAGES)

    assert "checkpoint_lookback needs a checkpoint that is a number, or a time" in poll.failure
    assert poll.checkpoint is None


@with_cluster
async def test_saved_token_outlasts_a_lookback_that_was_added_by_mistake(cluster):
    poll = Script(lambda query: {"items": [{"at": "evt_7"}]})
    url = f"http://{await cluster.serve_http(poll.respond)}/?since={{checkpoint}}"
    poll.drm = await cluster.start_node(poll.register)
    seen = []

    for lookback in (None, 60, None):
        await poll.drm.add(HttpPoll("p", url=url, interval=1, decode="json", checkpoint_lookback=lookback, **PAGES))
        await asyncio.sleep(30)
        seen.append(("checkpoint_lookback needs" in poll.failure, poll.checkpoint))

    assert seen == [(False, "evt_7"), (True, "evt_7"), (False, "evt_7")]
    assert poll.queries.count({}) == 1
