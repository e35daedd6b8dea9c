"""One node has file descriptors for a third of the resources, but not for half of them."""

import asyncio

from pydrm import Resource, Temporary
from pydrm.agent.handles.handle import Handle
from pydrm.system.file_limit import NEAR_LIMIT, file_limit
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.rows import details

FILES = 22


def test_full_node_is_impaired_only_while_its_share_does_not_fit(monkeypatch):
    held, opens = {name: set() for name in "abc"}, []
    monkeypatch.setattr(file_limit, "has_room_for", lambda files: len(held["a"]) + files <= FILES)
    # A simulated machine has no queue for file descriptors, so the handler stands in for it.
    monkeypatch.setattr(Handle, "lacks_files", property(lambda handle: NEAR_LIMIT in handle.detail))

    def set_up(drm, host):
        @drm.handler("line")
        async def line(hold):
            if host.name == "a" and len(held["a"]) == FILES:
                raise Temporary(f"{NEAR_LIMIT} {FILES} open files")
            held[host.name].add(hold.token)
            opens.append(hold.token)
            try:
                hold.ready()
                await asyncio.Event().wait()
            finally:
                held[host.name].remove(hold.token)

    with SimulatedCluster(1, lease_ttl=10.0, set_up=set_up) as cluster:
        cluster.run(2.0)
        for number in range(60):
            cluster.add(Resource(f"r{number}", kind="line"), via="a")
        cluster.run(1.0)

        cluster.stop("c")
        cluster.run(45.0)

        assert ([*map(len, held.values())], len(opens)) == ([22, 38, 0], 80)
        assert "open files" in details(cluster)["a"] and "network" not in details(cluster)["a"]

        cluster.start("c")
        cluster.run(10.0)

        assert ([*map(len, held.values())], details(cluster)) == ([20, 20, 20], {})
