"""How often, and for how long, one resource's rejection stops a whole host. All times are virtual."""

import asyncio
from itertools import pairwise

import pytest

from tests.scenarios.rate_limits.clients import Nodes
from tests.scenarios.rate_limits.provider import Ban, Bucket, Customers, Outage
from tests.scenarios.rate_limits.trial import Trial, cold_start, polls

pytestmark = pytest.mark.slow


def pauses_s(requests):
    return [later - earlier for (earlier, _), (later, _) in pairwise(requests)]


def test_poll_over_its_quota_stops_the_others_once():
    async def scenario(trial, provider, client):
        await polls(trial, provider, client)

        assert sum(pause_s > 3 for pause_s in pauses_s(provider.accepted)) <= 1
        assert min(pauses_s(provider.rejected)) >= 5

    result = Trial(scenario, [Customers(1)], client=Nodes, count=12, per_s=6, seconds=90, retry_after=True).run()

    assert result.rejected > 5
    assert result.accepted > 0.8 * 11 * 45


def test_poll_over_its_quota_does_not_stop_the_others_again_after_a_move():
    async def scenario(trial, provider, client):
        await polls(trial, provider, client)
        before = len(provider.accepted)
        for name in trial.node_names:
            await client.stop(name)
            await client.start(name)
            await asyncio.sleep(15)

        assert max(pauses_s(provider.accepted[before:])) < 3

    Trial(scenario, [Customers(1)], client=Nodes, count=12, per_s=6, seconds=30, retry_after=True).run()


def test_poll_stops_the_host_again_after_a_success():
    async def scenario(trial, provider, client):
        await polls(trial, provider, client)

        assert sum(pause_s > 4.9 for pause_s in pauses_s(provider.accepted)) == len(outages)

    # There are more outages than polls, so some poll is the first to be rejected in two of them.
    outages = [Outage(from_s, from_s + 1.1) for from_s in range(20, 140, 20)]
    Trial(scenario, outages, nodes=1, client=Nodes, count=2, per_s=2, seconds=140, retry_after=True).run()


@pytest.mark.parametrize("seed", range(5))
def test_websockets_keep_sharing_delays_and_avoid_a_ban(seed):
    result = Trial(cold_start, [Ban(150), Bucket(2, burst=5)], count=100, retry_after=True, seed=seed).run()

    assert (result.bans, result.closed) == (0, 0)


@pytest.mark.parametrize(("status", "shortest_s", "longest_s"), [(503, 15, 20), (429, 45, 65)])
def test_outage_with_503_is_probed_more_often_than_a_rate_limit(status, shortest_s, longest_s):
    async def scenario(trial, provider, client):
        await cold_start(trial, provider, client)

        assert shortest_s < max(pauses_s([*provider.rejected, provider.accepted[0]])) < longest_s

    result = Trial(scenario, [Outage(until_s=600)], count=30, status=status).run()

    assert result.closed == 0
    assert result.rejected < 150
