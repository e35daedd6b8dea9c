"""A call that times out says what it was waiting for."""

import asyncio

import attrs
import pytest

from pydrm import Temporary
from pydrm.integrations.oauth import Grant, OAuth, locks
from tests.scenarios.docs.grants import use_clock
from tests.support.virtual_time import run_with_virtual_clock


class World:
    """A store and a token endpoint. The step that *hangs* names takes 20 s."""

    def __init__(self, hangs="", lock=0):
        self.hangs, self.grants, self._new = hangs, {}, Grant("refresh", lock=lock)

    async def load(self, account):
        await self._step("load")
        return self.grants.setdefault(account, self._new)

    async def set_lock(self, account, old, new):
        await self._step("lock")
        return self._update(account, old, attrs.evolve(self.grants[account], lock=new))

    async def save(self, account, grant):
        await self._step("save")
        return self._update(account, grant.lock, grant)

    async def refresh(self, account, token):
        await self._step("request")
        return {"access_token": "access"}

    async def _step(self, name):
        await asyncio.sleep(20 if name == self.hangs else 0.01)

    def _update(self, account, lock, grant):
        if is_unchanged := self.grants[account].lock == lock:
            self.grants[account] = grant
        return is_unchanged


def errors_of(accounts, hangs="", lock=lambda now: 0):
    """Ask for the token of each of *accounts* at once, with a timeout of 1 s."""
    errors = []

    async def scenario(clock):
        world = World(hangs, lock(clock.wall()))
        with use_clock(clock.wall):
            async with OAuth(world, world.refresh) as oauth:
                calls = [oauth.token(account, timeout=1) for account in accounts]
                errors.extend(await asyncio.gather(*calls, return_exceptions=True))
                world.hangs = ""
        assert oauth._refresher._refreshes == {}

    run_with_virtual_clock(scenario)
    assert {type(error) for error in errors} == {Temporary}
    return [str(error).removeprefix("waiting for a new token: ") for error in errors]


@pytest.mark.parametrize(
    ("hangs", "why"),
    [
        ("load", "the store has not responded"),
        ("lock", "the store has not responded"),
        ("request", "the token endpoint has not responded"),
        ("save", "it has arrived, but is not saved yet"),
    ],
)
def test_each_caller_in_the_refreshing_process_learns_the_slow_step(hangs, why):
    assert errors_of(["ann", "ann"], hangs) == [why, why]


@pytest.mark.parametrize(
    ("lock", "why"),
    [
        (lambda now: locks.held_until(now + 60), "another process has locked the grant"),
        (lambda now: locks.held_until(now - 1), "another process has not finished its refresh"),
        (lambda now: locks.paused_until(now + 3), "the account's refreshes are paused"),
    ],
    ids=["held", "expired", "pause"],
)
def test_wait_for_a_lock_is_not_blamed_on_the_endpoint(lock, why):
    [error] = errors_of(["ann"], lock=lock)

    assert error.startswith(why)


def test_account_that_has_no_slot_yet_says_so():
    errors = errors_of(range(17), "request")

    assert errors.count("the token endpoint has not responded") == 16
    assert errors.count("the refreshes of other accounts come first") == 1
