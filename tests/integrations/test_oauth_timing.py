"""What `OAuth` does about repeated rejections and about a store that misbehaves, in virtual time."""

import asyncio
import contextlib
import functools
import inspect

import attrs
import pytest

from pydrm import Temporary
from pydrm.integrations.oauth import Grant, OAuth
from tests.integrations.strict_provider import Provider, Table
from tests.scenarios.docs.grants import use_clock
from tests.support.virtual_time import run_with_virtual_clock


class World:
    """Three processes, and the account "ann"."""

    def __init__(self, now):
        self.now, self.provider, self.table = now, Provider(now), Table({"ann": Grant("ann:0")})
        self.processes = [OAuth(self.table, self.refresh) for _ in range(3)]

    async def refresh(self, account, token):
        return self.provider.respond(token)

    async def token(self, process=0, rejected_token=None):
        """Retry as a resource does."""
        while True:
            try:
                return await self.processes[process].token("ann", rejected_token=rejected_token)
            except Temporary as error:
                await asyncio.sleep(error.delay or 1)


def with_world(test):
    def run(**arguments):
        async def scenario(clock):
            with use_clock(clock.wall):
                await test(World(clock.wall), **arguments)

        run_with_virtual_clock(scenario)

    functools.update_wrapper(run, test)
    run.__signature__ = inspect.Signature([*inspect.signature(test).parameters.values()][1:])
    return run


@pytest.mark.parametrize("lifetime_s", [30, 90, 3600])
@with_world
async def test_occasional_rejection_gets_a_new_token_at_once(world, lifetime_s):
    world.provider.lifetime_s = lifetime_s
    token = await world.token()

    for process in [*world.processes] * 3:
        token = await process.token("ann", rejected_token=token, timeout=0.05)
        assert world.provider.accepts(token.value)
        await asyncio.sleep(25)

    assert world.provider.requests["ann"] == 10


@pytest.mark.parametrize(("lifetime_s", "requests_max"), [(30, 47), (90, 20), (3600, 16)])
@with_world
async def test_endless_rejections_back_off_for_all_processes(world, lifetime_s, requests_max):
    async def reject(process, token=None):
        while True:
            token = await world.token(process, token)

    world.provider.lifetime_s = lifetime_s
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(asyncio.gather(*map(reject, range(3))), 600)

    assert 10 < world.provider.requests["ann"] <= requests_max
    await asyncio.sleep(90)
    token = await world.token(rejected_token=await world.token())
    assert await world.processes[0].token("ann", rejected_token=token, timeout=4) != token


@with_world
async def test_rejected_token_that_the_provider_repeats_goes_to_all_callers(world):
    world.provider.repeats = True
    token = await world.token()

    tokens = [await world.token(process, token) for process in range(3)]

    assert ({one.value for one in tokens}, world.provider.requests["ann"]) == ({token.value}, 2)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["raises", "hangs", "omits the refresh token"])
@with_world
async def test_grant_survives_a_save_that_is_broken_for_minutes(world, fault, caplog):
    save, repaired_at = world.table.save, world.now() + 200

    async def broken_save(account, grant):
        if world.now() < repaired_at:
            if fault == "raises":
                raise ValueError
            if fault == "hangs":
                await asyncio.Event().wait()
            grant = attrs.evolve(grant, refresh_token="ann:0", access_token="")
        return await save(account, grant)

    world.table.save = broken_save
    await asyncio.gather(*map(world.token, range(3)))
    await asyncio.sleep(5)

    assert (world.table.rows["ann"].refresh_token, world.provider.requests["ann"]) == ("ann:1", 1)
    assert [record.event_name for record in caplog.records] == ["oauth.save_failed"] * 2


@with_world
async def test_link_whose_access_token_is_null_survives_a_failed_save(world):
    save = world.table.save

    async def fail_once(account, grant):
        world.table.save = save
        raise Temporary("the database is restarting")

    world.table.rows["ann"], world.table.save = Grant("ann:0", None), fail_once
    await world.token()

    assert (world.table.rows["ann"].refresh_token, world.provider.requests["ann"]) == ("ann:1", 1)


@with_world
async def test_owner_of_an_expired_lock_can_still_save(world, caplog):
    async def slow_refresh(account, token):
        response = world.provider.respond(token)
        await asyncio.sleep(65)
        return response

    world.processes[0] = OAuth(world.table, slow_refresh)
    first = asyncio.create_task(world.token(0))
    await asyncio.sleep(1)

    assert {(await world.token(1)).value, (await first).value} == {"ann:access-1"}
    assert (world.table.rows["ann"].refresh_token, world.provider.requests["ann"]) == ("ann:1", 1)
    assert [record.event_name for record in caplog.records] == ["oauth.taken_over"]


@with_world
async def test_late_save_does_not_overwrite_a_new_link(world):
    """Its lock was taken over and released, so it is 0 both before and after the new link."""
    rows, save, respond = world.table.rows, world.table.save, world.provider.respond

    def lose_the_lock(token):
        rows["ann"] = attrs.evolve(rows["ann"], lock=0)
        world.provider.respond = respond
        return respond(token)

    async def link_first(account, grant):
        rows["ann"], world.table.save = Grant("new:0"), save
        return await save(account, grant)

    world.provider.respond, world.table.save = lose_the_lock, link_first

    assert (await world.token()).value == "new:access-1"


@with_world
async def test_refreshes_that_fill_all_slots_can_get_another_token(world):
    """As in a token exchange, where each customer's refresh needs the app's own token."""

    async def refresh(account, token):
        if account != "ann":
            await oauth.token("ann")
        return world.provider.respond(token)

    accounts = [f"customer-{number}" for number in range(40)]
    world.table.rows |= {account: Grant(f"{account}:0") for account in accounts}
    oauth = OAuth(world.table, refresh)

    tokens = await asyncio.gather(*map(oauth.token, accounts))

    assert all(world.provider.accepts(token.value) for token in tokens)
