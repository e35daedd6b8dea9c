"""
Counts the Raft log entries that the same polls take on clusters of several sizes.

Three of the nodes are voters. All have default settings and run in this process, in virtual time. Run it from the root
of a clone:

    python -m benchmarks.log_entries --nodes 3 15 50
"""

import argparse
import asyncio
import tempfile

from aiohttp import web

from pydrm import HttpPoll, ResourceManager
from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds.cluster import Cluster, run

VOTERS = 3
INTERVAL_S = 60


async def entries_per_s(cluster: Cluster, nodes: int, polls: int) -> float:
    async def respond(request: web.BaseRequest) -> web.Response:
        return web.json_response({})

    address = await cluster.serve_http(respond)
    drm, *_ = await start_nodes(cluster, nodes)
    await drm.balance()
    await drm.add([HttpPoll(f"r{n}", url=f"http://{address}/{n}", interval=INTERVAL_S) for n in range(polls)])
    # The first polls also report that their resources are open.
    await asyncio.sleep(INTERVAL_S)
    before = drm._running().engine.status().applied
    await asyncio.sleep(INTERVAL_S)
    entries = drm._running().engine.status().applied - before
    # Otherwise each node that stops would hand its polls over.
    await drm.remove(*(f"r{n}" for n in range(polls)))
    return entries / INTERVAL_S


async def start_nodes(cluster: Cluster, count: int) -> list[ResourceManager]:
    ports = cluster.cleanups.enter_context(Ports())
    directory = cluster.cleanups.enter_context(tempfile.TemporaryDirectory())
    addresses = {f"n{number}": f"127.0.0.1:{ports.reserve()}" for number in range(count)}
    voters = dict(list(addresses.items())[:VOTERS])

    async def start(name: str) -> ResourceManager:
        own = {"data_dir": f"{directory}/{name}"} if name in voters else {"role": "worker"}
        return await cluster.start_node(lambda _: None, name, bind=addresses[name], peers=voters, lease_ttl=None, **own)

    return await asyncio.gather(*map(start, addresses))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 15, 50])
    parser.add_argument("--polls", type=int, default=5000)
    options = parser.parse_args()
    for nodes in options.nodes:
        print(f"{nodes} nodes: {run(entries_per_s, nodes, options.polls):.1f} entries per second", flush=True)


if __name__ == "__main__":
    main()
