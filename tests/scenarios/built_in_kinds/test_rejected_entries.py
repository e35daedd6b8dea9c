"""Entries of a source's function that are rejected, or pass hooks. Judged by the requests that the receivers get."""

import asyncio

import pytest

from pydrm import ClusterRefused
from pydrm.core.commands.resources import PauseResources
from tests.scenarios.built_in_kinds.app_with_sources import App
from tests.scenarios.built_in_kinds.cluster import with_cluster

REJECTED = "its last change was rejected"


async def listing_ann(cluster, tmp_path):
    app = await App(cluster, tmp_path).serve()
    rows = [app.webhook("ann", "former")]
    return app, await app.deploy({"accounts": rows}), rows


@pytest.mark.parametrize("url", [None, "typo", "http://user:password@127.0.0.1/new"])
@with_cluster
async def test_former_url_gets_nothing_and_the_corrected_one_everything(cluster, tmp_path, url):
    app, drm, rows = await listing_ann(cluster, tmp_path)

    rows[0] = app.webhook("ann", url=url)
    result = await drm.refresh("accounts")
    await app.publish("ann", "waiting")
    await drm.resume("ann")
    await asyncio.sleep(2)
    row = drm.resource("ann")
    assert (list(result.skipped), row["state"], row["cause"], app.received) == (["ann"], "paused", REJECTED, [])
    assert "password@" not in f"{result}{row}{drm.why('ann')}"

    rows[0] = app.webhook("ann", "new")
    result = await drm.refresh("accounts")
    await asyncio.sleep(2)

    assert (result.skipped, drm.resource("ann")["cause"], app.received) == ({}, "", [("new", "waiting")])


@pytest.mark.parametrize("ends_by", ["list", "add"])
@with_cluster
async def test_former_url_works_again_once_it_is_valid_again(cluster, tmp_path, ends_by):
    app, drm, rows = await listing_ann(cluster, tmp_path)
    former, rows[0] = rows[0], app.webhook("ann", url="typo")
    await drm.refresh("accounts")
    await app.publish("ann", "waiting")

    rows[0] = former
    await (drm.refresh("accounts") if ends_by == "list" else drm.add(former))
    await asyncio.sleep(2)

    assert app.received == [("former", "waiting")]


@with_cluster
async def test_rejected_edit_of_another_field_shows_on_the_row_and_stops_nothing(cluster, tmp_path):
    app, drm, rows = await listing_ann(cluster, tmp_path)

    rows[0] = app.webhook("ann", "former", timeout=-1)
    await drm.refresh("accounts")
    await app.publish("ann", "sent")

    row = drm.resource("ann")
    assert (row["state"], row["cause"], app.received) == ("open", REJECTED, [("former", "sent")])
    assert "timeout" in row["detail"]


@with_cluster
async def test_conflicting_duplicate_pauses_only_if_neither_has_the_url(cluster, tmp_path):
    app, drm, rows = await listing_ann(cluster, tmp_path)
    states = []

    for paths in (["former", "one"], ["one", "two", "former"], ["one", "two"]):
        rows[:] = [app.webhook("ann", path) for path in paths]
        await drm.refresh("accounts")
        await asyncio.sleep(1)
        states.append(drm.resource("ann")["state"])

    assert states == ["open", "open", "paused"]


@pytest.mark.parametrize("by_itself", [False, True])
@with_cluster
async def test_earlier_pause_cannot_be_ended_while_the_url_is_rejected(cluster, tmp_path, by_itself):
    """There are more rejected entries than the source can give reasons for."""
    app, drm, rows = await listing_ann(cluster, tmp_path)
    await drm._node.engine.propose(PauseResources(("ann",), "gone", by_itself), timeout=10)
    await app.publish("ann", "waiting")

    rows[:] = [*(app.webhook(f"bad{number}", url="typo") for number in range(20)), app.webhook("ann", url="typo")]
    await drm.refresh("accounts")
    with pytest.raises(ClusterRefused, match="URL was rejected"):
        await drm.webhooks.retry("ann")
    await drm.resume("ann")
    await asyncio.sleep(2)
    assert (drm.resource("ann")["cause"], app.received) == (REJECTED, [])

    rows[-1] = app.webhook("ann", "new")
    await drm.refresh("accounts")
    await asyncio.sleep(2)

    assert app.received == [("new", "waiting")]


@with_cluster
async def test_correction_does_not_end_a_pause_of_the_app(cluster, tmp_path):
    app, drm, rows = await listing_ann(cluster, tmp_path)
    rows[0] = app.webhook("ann", url="typo")
    await drm.refresh("accounts")

    await drm.pause("ann", reason="unpaid")
    rows[0] = app.webhook("ann", "new")
    await drm.refresh("accounts")
    await app.publish("ann", "waiting")

    assert (drm.resource("ann")["detail"], app.received) == ("unpaid", [])


@with_cluster
async def test_hook_needs_no_permission_if_the_function_passes_it(cluster, tmp_path):
    """The hook also works while a deploy has renamed the source, and no node has its former function."""
    app, hooked = await App(cluster, tmp_path).serve(), []

    async def sign(request):
        hooked.append(request.resource.id)

    def accounts():
        yield app.webhook("passed", on_request=sign)
        yield app.webhook("named", on_request="sign")

    drm = await app.deploy({"accounts": accounts}, lambda drm: drm.on_request(sign))
    result = await drm.refresh("accounts")
    await app.publish("passed", "first")
    await app.deploy({}, lambda drm: drm.on_request(sign))
    await app.publish("passed", "second")

    assert list(result.skipped) == ["named"]
    assert "pass the function itself" in result.skipped["named"]
    assert (hooked, app.received) == (["passed"] * 2, [("passed", "first"), ("passed", "second")])
