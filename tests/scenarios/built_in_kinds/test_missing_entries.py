"""What becomes of a resource and its position if a fetch lacks its entry."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpSource
from tests.scenarios.built_in_kinds.cluster import with_cluster

IDS = ["ann", "bob", "cat", "dan"]


class Listing:
    """
    A list of resources that count their runs in their checkpoint.

    Attributes:
        lacking: What each of the next fetches lacks: an id, or 500 for an error. The last one is repeated.
        fields, members: Additional fields of each entry, and members of each page.
        runs: The id and the checkpoint at the start of each run.
    """

    def __init__(self, page_size):
        self.page_size, self.lacking, self.fields, self.members = page_size, [None], {}, {}
        self.fetches, self.runs = 0, []

    async def start(self, cluster, **fields):
        async def count(hold):
            self.runs.append((hold.resource.id, hold.last_checkpoint))
            await hold.checkpoint((hold.last_checkpoint or 0) + 1)
            hold.ready()
            await asyncio.Future()

        self.drm = await cluster.start_node(lambda drm: drm.handler("count")(count))
        url = f"http://{await cluster.serve_http(self._respond)}/"
        await self.drm.add(HttpSource("list", url=url, defaults={"kind": "count"}, **fields))
        await asyncio.sleep(2)
        self.runs.clear()
        return self.drm

    async def refresh(self, *lacking, force=False):
        self.lacking, self.fetches = [*lacking], 0
        result = await self.drm.refresh("list", force=force)
        await asyncio.sleep(2)
        return result

    async def _respond(self, request):
        offset = int(request.query.get("offset", 0))
        if not offset:
            self.fetches += 1
            self._lacked = self.lacking.pop(0) if self.lacking[1:] else self.lacking[0]
        if self._lacked == 500:
            return web.Response(status=500)
        ids, end = [id for id in IDS if id != self._lacked], offset + self.page_size
        headers = {"Link": f"</?offset={end}>; rel=next"} if ids[end:] else {}
        entries = [{"id": id, **self.fields.get(id, {})} for id in ids[offset:end]]
        return web.json_response({"data": entries, **self.members}, headers=headers)


@pytest.mark.parametrize(
    ("fields", "position", "event_name"),
    [({}, 1, "stream.position_kept"), ({"account": 2}, None, "stream.position_dropped")],
)
@with_cluster
async def test_entry_that_returns_keeps_its_position_only_if_unchanged(cluster, fields, position, event_name):
    drm = await (listing := Listing(page_size=4)).start(cluster)

    await listing.refresh("ann")
    assert (drm.get("ann"), listing.fetches) == (None, 1)
    listing.fields["ann"] = fields
    await listing.refresh(None)

    assert listing.runs == [("ann", position)]
    assert [record.event_name for record in cluster.records] == [event_name]


@with_cluster
async def test_entry_that_returns_with_its_keys_in_another_order_is_unchanged(cluster):
    listing = Listing(page_size=4)
    listing.fields["ann"] = {"body": {"c": 1, "b": 2, "a": 3}}
    await listing.start(cluster)

    await listing.refresh("ann")
    listing.fields["ann"] = {"body": {"b": 2, "c": 1, "a": 3}}
    await listing.refresh(None)

    assert listing.runs == [("ann", 1)]


@pytest.mark.parametrize(
    ("lacking", "left"),
    [
        (["ann", None], IDS),
        (["ann", "bob"], IDS),
        (["ann", "ann"], IDS[1:]),
        (["ann", 500, "ann"], IDS[1:]),
    ],
)
@with_cluster
async def test_paged_list_removes_only_what_two_fetches_lack(cluster, lacking, left):
    drm = await (listing := Listing(page_size=2)).start(cluster)

    await listing.refresh(*lacking)

    assert ([id for id in IDS if drm.get(id)], listing.fetches, listing.runs) == (left, len(lacking), [])


@with_cluster
async def test_paged_list_is_changed_although_its_second_fetch_fails(cluster):
    """Under a quota, a second fetch may never succeed."""
    drm = await (listing := Listing(page_size=2)).start(cluster)

    listing.lacking, listing.fields["bob"] = ["ann", 500], {"account": 2}
    await asyncio.sleep(61)

    assert listing.runs == [("bob", 1)]
    assert drm.get("ann")


@with_cluster
async def test_unread_pages_withhold_removals_until_they_are_forced(cluster):
    drm = await (listing := Listing(page_size=4)).start(cluster)
    listing.members = {"has_more": True}

    assert (await listing.refresh(None)).withheld == 0
    assert drm.resource("list")["failing_since"]
    assert (await listing.refresh("ann")).withheld == 1
    assert drm.get("ann")
    assert drm.resource("list")["cause"] == "the list has pages that are not read"
    await listing.refresh("ann", force=True)
    assert not drm.get("ann")

    listing.members = {}
    await listing.refresh("ann")
    assert not drm.resource("list")["failing_since"]


@with_cluster
async def test_why_says_that_a_resource_has_its_former_definition(cluster):
    drm = await (listing := Listing(page_size=4)).start(cluster)

    listing.fields["ann"] = {"weight": "heavy"}
    await listing.refresh(None)

    assert drm.why("ann")["because"].startswith("it has its former definition, because the source list skipped")
    assert not drm.why("bob")["because"]
