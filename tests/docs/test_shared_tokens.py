"""The OAuth recipe on PostgreSQL. Each copy of the page stands for a node."""

import asyncio
import contextlib
from unittest.mock import Mock

import pytest
from aiohttp import web

from pydrm import Permanent, Resource, Temporary
from tests.docs.grants import TABLE
from tests.docs.postgres_app import code_with, printed_pool
from tests.handlers.http_server import site
from tests.servers import postgres
from tests.waiting import PATIENCE_S, collect_garbage, until

pytestmark = [pytest.mark.slow, pytest.mark.anyio]

LINK = """insert into grants (account, refresh_token) values (%s, %s) on conflict (account) do update
set refresh_token = excluded.refresh_token, access_token = default, expires_at = default, locked_until = default"""


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with postgres(tmp_path_factory.mktemp("postgres")) as server:
        yield f"postgresql://postgres@127.0.0.1:{server.port}/postgres"


class World:
    """
    A token endpoint that accepts only its newest refresh token, and three nodes.

    Attributes:
        grant: Members that replace those of each grant.
        responds: While it is clear, the endpoint withholds its responses.
        faults: Whether each of the next saves fails "before" or "after" its commit.
        faulty: Part of the statement to which the faults apply, if that isn't the save.
    """

    def __init__(self, sql, address, patience_s=PATIENCE_S):
        self.sql, self.valid, self.status, self.grant, self.requests, self.faults = sql, "r", 200, {}, [], []
        self.statements, self.responds = 0, asyncio.Event()
        self.responds.set()
        self.faulty = "set refresh_token"
        code = code_with("def refresh(").replace("drm = ResourceManager.load()", "") + code_with("def access_token")
        code = code.replace("timeout(9)", f"timeout({patience_s})").replace("Timeout(30)", f"Timeout({PATIENCE_S})")
        self._holds = {}
        self._nodes = [{"sql": self._sql} for _ in range(3)]
        for node in self._nodes:
            exec(code.replace("https://auth.example.com/", address), node)

    async def respond(self, request):
        self.requests.append(token := (await request.post())["refresh_token"])
        grant, status = {"error": "invalid_grant"}, 400 if self.status == 200 else self.status
        if token == self.valid and self.status == 200:
            grant, status = {"access_token": f"a{len(self.requests)}", "refresh_token": f"{token}+"} | self.grant, 200
            self.valid = grant["refresh_token"] or token
        await self.responds.wait()
        return web.json_response(grant, status=status)

    async def _sql(self, statement, values):
        self.statements += 1
        fault = self.faults.pop(0) if self.faults and self.faulty in statement else None
        if fault != "before":
            rows = await self.sql(statement, values)
        if fault:
            raise ConnectionResetError
        return rows

    async def log_in(self, number=0, *, rejected=False, account="ann"):
        """Return the token and its lifetime for one of the resources, which are spread over the nodes."""
        resource = Resource(f"{account}-{number}", kind="any", account=account)
        hold = self._holds.setdefault(resource.id, Mock(resource=resource))
        return await self._nodes[number % 3]["access_token"](hold, rejected)

    async def tokens(self, **options):
        """Return the distinct tokens that six concurrent resources get."""
        return {token for token, _ in await asyncio.gather(*(self.log_in(number, **options) for number in range(6)))}

    async def stored(self):
        return (await self.sql("select refresh_token from grants"))[0][0]


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
async def world(url):
    pool, sql = printed_pool(url)
    async with pool, site() as server:
        await sql(f"drop table if exists grants; {TABLE}")
        await sql(LINK, ["ann", "r"])
        world = World(sql, server.url)
        server.answer = world.respond
        yield world


@pytest.mark.parametrize("grant", [{}, {"refresh_token": None}])
async def test_resources_share_each_refresh(world, grant):
    world.grant = grant

    assert await world.tokens() == {"a1"}
    assert await world.tokens(rejected=True) == {"a2"}
    assert (len(world.requests), await world.stored()) == (2, world.valid)


async def test_resources_that_are_rejected_in_turn_refresh_once(world):
    await world.tokens()

    assert {(await world.log_in(number, rejected=True))[0] for number in range(6)} == {"a2"}


async def test_cached_token_needs_no_database(world):
    await world.tokens()
    world.statements = 0

    assert (await world.tokens(), world.statements) == ({"a1"}, 0)


@pytest.mark.parametrize(("expires_in", "minutes"), [("7200", 120), (None, 60), (50, 1)])
async def test_lifetime_may_be_a_string_missing_or_short(world, expires_in, minutes):
    world.grant = {"expires_in": expires_in}

    assert round((await world.log_in())[1] / 60) == minutes


async def test_token_is_replaced_before_it_expires(world):
    world.grant = {"expires_in": 59}
    await world.log_in()
    world.grant = {}

    assert await world.tokens() == {"a2"}


@pytest.mark.parametrize("faults", [["before", "before"], ["after"]])
async def test_link_survives_failed_saves(world, faults):
    world.faults = faults

    assert await world.tokens() == {"a1"}
    assert (world.requests, await world.stored()) == (["r"], "r+")


async def test_link_survives_a_cancelled_hook(world):
    world.responds.clear()
    hook = asyncio.create_task(world.log_in())
    await until(lambda: world.requests)

    hook.cancel()
    await asyncio.wait([hook])
    del hook
    collect_garbage()  # the event loop refers to the shielded task only weakly
    world.responds.set()

    assert await world.tokens() == {"a1"}
    assert (world.requests, await world.stored()) == (["r"], "r+")


async def test_lock_of_a_crashed_node_expires(world):
    await world.sql("update grants set locked_until = now() + interval '1 second'")

    assert await world.tokens() == {"a1"}


@pytest.mark.parametrize(
    ("faulty", "fault"),
    [("returning refresh_token", "after"), ("set locked_until = default", "before")],
    ids=["lock", "unlock"],
)
async def test_lock_that_a_database_error_leaves_set_expires_and_keeps_the_link(world, faulty, fault):
    world.status, world.faulty, world.faults = 503, faulty, [fault]
    with pytest.raises(ConnectionResetError):
        await world.log_in()
    world.status = 200
    assert await world.sql("select locked_until > now() from grants") == [(True,)]

    await world.sql("update grants set locked_until = locked_until - interval '1 minute'")

    assert len(await world.tokens()) == 1
    assert await world.stored() == "r+"


async def test_account_without_a_row_fails_until_it_is_linked(world):
    with pytest.raises(ValueError, match="unpack"):
        await world.log_in(account="bob")

    await world.sql(LINK, ["bob", "r"])

    assert (await world.log_in(account="bob"))[0] == "a1"


async def test_wait_for_the_lock_ends_before_the_hook_times_out(world):
    await world.sql("update grants set locked_until = 'infinity'")

    with pytest.raises(Temporary, match="waiting for a new token"):
        await World(world.sql, "", patience_s=0.1).log_in()


async def test_hanging_endpoint_occupies_no_connection(world):
    accounts = [str(number) for number in range(25)]  # more than the pool has connections
    for account in accounts:
        await world.sql(LINK, [account, "unknown"])
    world.responds.clear()
    hooks = asyncio.gather(*(world.log_in(account=account) for account in accounts), return_exceptions=True)

    await until(lambda: len(world.requests) == len(accounts))

    assert await world.sql("select count(*) from grants where locked_until > now()") == [(len(accounts),)]
    world.responds.set()
    await hooks


@pytest.mark.parametrize(("status", "error"), [(503, Temporary), (400, Permanent)])
async def test_failed_refresh_unlocks(world, status, error):
    world.status = status

    with pytest.raises(error):
        await world.log_in()

    assert await world.sql("select locked_until < now() from grants") == [(True,)]


@pytest.mark.parametrize("status", [200, 400])
async def test_new_link_takes_precedence_over_a_running_refresh(world, status):
    world.status = status
    world.responds.clear()
    hook = asyncio.create_task(world.log_in())
    await until(lambda: world.requests)

    await world.sql(LINK, ["ann", "new"])
    await world.sql("update grants set locked_until = 'infinity'")  # another resource is refreshing the new one
    world.responds.set()
    with contextlib.suppress(Permanent):
        await hook

    assert await world.sql("select refresh_token, locked_until > now() from grants") == [("new", True)]
