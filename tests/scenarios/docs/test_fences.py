"""The manual's SQL that rejects an old fencing token, on PostgreSQL."""

import asyncio

import psycopg
import pytest

from pydrm import Resource, ResourceManager, Temporary
from pydrm.integrations.postgres import Database
from tests.integrations.streams_database import WAITING, new_tables, servers
from tests.scenarios.docs.pages import blocks
from tests.scenarios.docs.postgres_app import code_with

pytestmark = [pytest.mark.slow, pytest.mark.anyio]

DEVICES = "create table devices as select unnest(array['r', 's']) as id, '' as status"
STATUS = "select status from devices order by id"


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    with servers(tmp_path_factory) as urls:
        yield urls


@pytest.fixture
def admin(urls):
    [table] = [block.code for block in blocks("sql") if "create table fences" in block.code]
    with new_tables(urls, table + DEVICES) as admin:
        yield admin


@pytest.fixture
async def page(urls, admin):
    async with Database(urls["pooled"]) as database:
        exec(code_with("insert into fences"), page := {"database": database})
        yield page


@pytest.fixture
def save(page, pydrm_hold):
    return lambda token, status, id="r": page["save_status"](pydrm_hold(id, token=token), status)


async def test_only_a_lower_token_of_the_same_resource_is_rejected(save, admin):
    for token, status in [(7, "first"), (8, "next"), (8, "again")]:
        await save(token, status)
    await save(2, "other", id="s")

    with pytest.raises(Temporary, match="token 7 is too old"):
        await save(7, "late")

    assert admin.column(STATUS) == ["again", "other"]


@pytest.mark.parametrize("has_row", [True, False])
async def test_write_that_waits_for_its_successors_commit_is_rejected(page, save, admin, urls, has_row):
    if has_row:
        await save(7, "")
    with psycopg.connect(urls["direct"]) as successor:
        successor.execute(page["FENCE"], ["r", 8])
        late = asyncio.create_task(save(7, "late"))
        await admin.until(WAITING, [1])

    with pytest.raises(Temporary, match="too old"):
        await late
    assert admin.column(STATUS) == ["", ""]


async def test_successor_writes_after_a_holder_that_froze_in_its_transaction(page, save, admin, urls):
    await save(7, "first")
    with psycopg.connect(urls["direct"]) as frozen:
        assert frozen.execute(page["FENCE"], ["r", 7]).rowcount
        successor = asyncio.create_task(save(8, "next"))
        await admin.until(WAITING, [1])
        frozen.execute("update devices set status = 'late' where id = 'r'")

    await successor
    assert admin.column(STATUS) == ["next", ""]


async def tokens_in_a_new_cluster(**settings):
    """Return the tokens of a resource that is added, removed and added again."""
    drm, tokens = ResourceManager(cluster="docs", node="a", lease_ttl=60, stall_timeout=60, **settings), asyncio.Queue()

    @drm.handler("device")
    async def device(hold):
        tokens.put_nowait(hold.token)
        await asyncio.Future()

    found = []
    async with drm:
        for _ in range(2):
            await drm.add(Resource("r", kind="device"))
            found.append(await tokens.get())
            await drm.remove("r")
    return found


async def test_resource_can_be_added_again_even_in_a_new_cluster(save, admin):
    *former, last = [token for _ in range(2) for token in await tokens_in_a_new_cluster()]
    for token in [*former, last]:
        await save(token, str(token))

    for token in former:
        with pytest.raises(Temporary, match="too old"):
            await save(token, "late")
    assert admin.column(STATUS) == [str(last), ""]


async def test_new_cluster_that_starts_at_one_is_rejected_until_the_table_is_emptied(save, admin):
    (_, old), (new, _) = [await tokens_in_a_new_cluster(first_token=1) for _ in range(2)]
    await save(old, "old")

    with pytest.raises(Temporary, match="too old"):
        await save(new, "new")
    admin.execute("truncate fences")
    await save(new, "new")

    assert admin.column(STATUS) == ["new", ""]
