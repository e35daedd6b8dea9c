"""Three nodes at their `connections_per_node`, and websockets that fail while the others work."""

import asyncio

import pytest

from tests.scenarios.rate_limits.budgeted import GROUP, run, websockets

pytestmark = pytest.mark.slow


def one_customer(attempt):
    return attempt.resource == "r0"


async def fill(drm, provider, count=6, per_node=2, **limits):
    await drm.budgets.set(GROUP, connections_per_node=per_node, **limits)
    await drm.add(websockets(count))
    await provider.until_open(count, 60)


@pytest.mark.parametrize(("with_room", "quarantine_s"), [(1, 150), (2, 60)])
def test_failing_customer_gets_one_attempt_per_quarantine(with_room, quarantine_s):
    async def scenario(drm, provider):
        await fill(drm, provider, count := 7 - with_room)

        with provider.failing(only=one_customer):
            await asyncio.sleep(300 + 4 * quarantine_s)

        assert 2 <= len(provider.attempts_in_last(4 * quarantine_s)) <= 4
        await provider.until_open(count, with_room * quarantine_s + 20)
        assert sum(not one_customer(attempt) for attempt in provider.attempts) == count - 1

    run(scenario, quarantine=quarantine_s)


def test_each_brief_failure_gets_a_brief_wait():
    async def scenario(drm, provider):
        await fill(drm, provider)

        for _ in range(2):
            with provider.failing(only=one_customer):
                await asyncio.sleep(70)
            await provider.until_open(6, 70)
            await asyncio.sleep(150)

    run(scenario, quarantine=3600)


@pytest.mark.parametrize("call", ["reconnect", "resume"])
def test_retry_now_ends_the_wait_for_one_round(call):
    async def scenario(drm, provider):
        await fill(drm, provider)

        with provider.failing(401, only=one_customer):
            await asyncio.sleep(400)
            for _ in range(10):
                await getattr(drm, call)("r0")
            await asyncio.sleep(60)
            assert len(provider.attempts_in_last(60)) == 1

        await getattr(drm, call)("r0")
        await provider.until_open(6, 15)

    run(scenario, quarantine=3600)


def test_resource_leaves_from_behind_one_that_cannot():
    """Node a has other load, so rebalancing doesn't help."""

    async def scenario(drm, provider):
        await fill(drm, provider, connects_per_second=5)
        await drm.add(websockets(4, "other", budget="other", requires={"name": "a"}))
        for name in "bc":
            await drm.add(websockets(1, name, requires={"name": name}))
        await provider.until_open(10, 10)

        with provider.failing(only=one_customer):
            await asyncio.sleep(45)

        await provider.until_open(10, 60)

    run(scenario)


def test_limit_that_no_node_reaches_changes_no_retries():
    def count_attempts(**limits):
        async def scenario(drm, provider):
            await drm.budgets.set(GROUP, **limits)
            with provider.failing(only=one_customer):
                await drm.add(websockets(6, give_up_after=40))
                await asyncio.sleep(300)
            return len(provider.attempts)

        return run(scenario)

    assert count_attempts(connections_per_node=10) == count_attempts(connections=30)
