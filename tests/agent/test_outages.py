"""Which resources are retried when one works again."""

import asyncio
import contextlib

import pytest

from pydrm.agent.outages import BURST
from pydrm.core.commands.handles import Blame
from pydrm.errors import Permanent, Temporary
from pydrm.system.backoff import Backoff
from tests.agent.agent_cluster import LoopClock
from tests.agent.scripted import Provider, in_virtual_time, raising, responding, working
from tests.core.build import numbered

pytestmark = pytest.mark.pure


@pytest.fixture(autouse=True)
def endless_backoff(monkeypatch):
    monkeypatch.setattr(Backoff, "next_s", lambda self: 3600.0)


async def failing(script, count, nodes="a", **options):
    provider = Provider(script, nodes, **{"give_up_after": 0, "quarantine_s": 3600, **options})
    provider.add(*numbered(count))
    await asyncio.sleep(10)
    return provider


@pytest.mark.slow
@pytest.mark.parametrize("give_up_after", [0, 1])
@pytest.mark.parametrize("origin", [{}, {"origin": "third_party"}, {"origin": "app"}])
@in_virtual_time
async def test_all_resources_on_all_nodes_follow_the_first(origin, give_up_after):
    provider = await failing(
        raising(lambda: Temporary("down", **origin)), 60, "abc", host="", give_up_after=give_up_after
    )
    provider.script = working
    await provider.repair("r0000")
    await asyncio.sleep(12)

    assert provider.is_open(*numbered(60))


@pytest.mark.parametrize("give_up_after", [0, 1])
@in_virtual_time
async def test_one_customers_recovery_retries_only_a_few_others(give_up_after):
    provider = await failing(responding(401), 50, give_up_after=give_up_after)
    await provider.repair("r0000")
    await asyncio.sleep(30)

    assert sum(map(len, provider.attempts.values())) == 1 + BURST


@in_virtual_time
async def test_broken_resource_is_retried_once_however_many_recover():
    provider = await failing(responding(401), 4)
    retries = 0
    for id in numbered(3):
        await provider.repair(id)
        await asyncio.sleep(10)
        retries += len(provider.attempts["r0003"])

    assert retries == 1


@pytest.mark.parametrize("old_status", [401, 500])
@in_virtual_time
async def test_older_failures_do_not_use_up_the_wave(old_status):
    provider = await failing(responding(old_status), 30)
    await asyncio.sleep(60)
    provider.scripts = dict.fromkeys("xy", responding(500))
    provider.add("x", "y")
    await asyncio.sleep(10)
    provider.scripts["y"] = working
    await provider.repair("x")
    await asyncio.sleep(10)

    assert provider.is_open("y")
    assert (set(provider.attempts) == {"x", "y"}) == (old_status == 401)


@in_virtual_time
async def test_recovery_does_not_retry_resources_of_another_host():
    provider = await failing(responding(500), 2)
    provider.add("other", host="other.example.com")
    await asyncio.sleep(1)
    await provider.repair("r0000")
    await asyncio.sleep(10)

    assert sorted(provider.attempts) == ["r0000", "r0001"]


@pytest.mark.parametrize("origin", ["app", "third_party"])
@in_virtual_time
async def test_recovery_does_not_restart_a_permanent_failure(origin):
    provider = await failing(raising(lambda: Temporary("down", origin=origin)), 3)
    provider.scripts["r0002"] = raising(lambda: Permanent("closed", origin=origin))
    provider.handle("r0002").reconnect()
    await asyncio.sleep(10)
    await provider.repair("r0000")
    await asyncio.sleep(10)

    assert sorted(provider.attempts) == ["r0000", "r0001"]


@in_virtual_time
async def test_recovery_does_not_end_the_quarantine_of_blocking_code():
    provider = await failing(raising(lambda: Temporary("down", origin="app")), 3)
    now_ms = round(LoopClock().wall() * 1000)
    for at_ms in (now_ms - 1, now_ms):
        provider.do(Blame("r0002", provider.claim("r0002").token, "order", at_ms))
    await asyncio.sleep(10)
    await provider.repair("r0000")
    await asyncio.sleep(10)

    assert sorted(provider.attempts) == ["r0000", "r0001"]


@in_virtual_time
async def test_handler_that_cancels_its_own_task_leaves_no_cancellation_behind():
    cancellations = []

    async def script(hold):
        cancellations.append(asyncio.current_task().cancelling())
        asyncio.current_task().cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        await responding(500)(hold)

    provider = await failing(script, 2)
    await provider.repair("r0000")
    await asyncio.sleep(5)

    assert cancellations == [0, 0, 0]
