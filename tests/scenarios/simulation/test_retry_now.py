"""An application that calls `reconnect` all the time, on a node that doesn't hold the resource."""

import asyncio
import contextlib
from itertools import pairwise

import pytest

from pydrm import ClusterRefused, Hold, Permanent, Resource, ResourceManager, Temporary
from pydrm.agent.handles.parts.early_attempts import SPACING_S
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.host import SimHost
from tests.scenarios.simulation.build import TTL_S


@pytest.mark.parametrize(("state", "error"), [("failed", Permanent), ("quarantined", Temporary)])
def test_frequent_calls_are_spaced_and_the_last_one_takes_effect(state: str, error: type[Exception]) -> None:
    attempts: list[float] = []
    is_repaired = False

    def set_up(drm: ResourceManager, host: SimHost) -> None:
        @drm.handler
        async def account(hold: Hold) -> None:
            attempts.append(host.scheduler.now)
            if not is_repaired:
                raise error("wrong password")
            hold.ready()
            await asyncio.Event().wait()

    with SimulatedCluster(1, lease_ttl=TTL_S, set_up=set_up, settings={"quarantine": 3600}) as cluster:
        cluster.run(2.0)
        cluster.add(Resource("r1", kind="account", give_up_after=1), via="a")
        cluster.run(5.0)
        holder = cluster.nodes["a"].manager.why("r1")["holder"]
        caller = next(node for name, node in cluster.nodes.items() if name != holder)
        assert caller.manager.why("r1")["state"] == state
        attempts.clear()

        async def call() -> None:
            for _ in range(120):
                with contextlib.suppress(ClusterRefused):  # between two holders
                    await caller.manager.reconnect("r1")
                await asyncio.sleep(0.1)

        caller.host.app.call_soon(lambda: caller.host.app.create_task(call()))
        cluster.run(14.0)

        assert len(attempts) == 3
        assert all(after - before > 0.9 * SPACING_S for before, after in pairwise(attempts))
        is_repaired = True
        cluster.run(SPACING_S)
        assert caller.manager.why("r1")["state"] == "open"
