"""
Seeded runs in which an operator's command meets a resource at a bad moment.

`live_with_repairs` adds these to the usual faults and invariants:

- A resource is removed, added again and paused, usually while its former holder is still closing it. The pause must
  find it without waiting for that holder, and nobody may open it until it is resumed.
- A forced release names the token of a holder that has lost the resource since. It must release nothing.

`live_with_outage` rebalances during an outage of the app's database. No live feed whose messages wait may move for
that reason, and the load must even out afterwards.
"""

from random import Random

from pydrm import ClusterRefused, Resource
from pydrm.core.state.changes import Cause
from pydrm.core.state.history import Happened
from pydrm.system.bugs import collect_bugs
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.faults import Life, RandomFaults
from pydrm.testing.simulation.feeds import SimulatedFeeds

RATES = {"move": 1.0, "stop": 0.05, "kill": 0.05, "isolate": 0.05, "hold_back": 0.1}


def life_of(cluster, bugs):
    cluster.settle()
    return Life([*cluster.verify(), *bugs], cluster.trace, cluster.scheduler.now, cluster.fingerprint())


class Repairs:
    def __init__(self, cluster, random):
        self._cluster, self._random = cluster, random
        self._count = 0
        self._seen_tokens = {}
        # The resources whose pause was acknowledged, with the first token that they must not get.
        self._paused = {}

    def add_again(self):
        self._count += 1
        cluster, id = self._cluster, f"again{self._count}"
        resource = Resource(id, kind="held", mood=self._random.choice(["calm", "stubborn", "refuses"]))
        cluster.third_party.may_begin_anew(id)

        async def replace_and_pause(manager):
            await manager.add(resource, timeout=5)
            await manager._clock.sleep(0.5)
            await manager.remove(id, timeout=5)
            await manager.add(resource, timeout=5)
            try:
                found = await manager.pause(id, timeout=5)
            except ClusterRefused:
                found = []
            if found != [id]:
                cluster._judge.object(f"pause did not find {id}")
            self._paused[id] = manager._node.engine.state.next_number

        cluster._send(self._any_node(), f"add {id} again and pause it", replace_and_pause)

    def release_late(self):
        """Force-release from a holder that the operator saw earlier. Tokens are never reused, so it is still stale."""
        for state in self._cluster._states()[:1]:
            holders = {id: holder.token for id in state.records if (holder := state.holder_of(id))}
            for id, token in sorted(holders.items()):
                if self._seen_tokens.setdefault(id, token) < token:
                    self._release(id, self._seen_tokens.pop(id))

    def _release(self, id, token):
        async def release(manager):
            await manager.force_release(id, reason="it was stuck", token=token, timeout=5)
            self._cluster._judge.object(f"{id} was released by force, although token {token} was outdated")

        self._cluster._send(self._any_node(), f"force-release {id} under token {token}", release)

    def check(self):
        for id, first_token in self._paused.items():
            if any(connection.token >= first_token for connection in self._cluster.third_party.holders(id)):
                self._cluster._judge.object(f"{id} was opened although it is paused")

    def _any_node(self):
        return self._random.choice(sorted(self._cluster.nodes))


def live_with_repairs(seed: int) -> Life:
    with collect_bugs() as bugs, SimulatedCluster(seed) as cluster:
        cluster.run(3.0)  # until the newest protocol is active
        random = Random(seed)
        repairs, faults = Repairs(cluster, random), RandomFaults(cluster, RATES)
        for _ in range(4):
            repairs.add_again()
            for _ in range(8):
                repairs.release_late()
                faults.run(0.5)
                repairs.check()
            # Each `run` drops the ends of its faults.
            cluster.heal()
        return life_of(cluster, bugs)


def live_with_outage(seed: int) -> Life:
    with collect_bugs() as bugs, SimulatedFeeds(seed, nodes=3, workers=0) as cluster:
        random, feeds = Random(seed), cluster.feeds
        absent = random.choice("bc")
        cluster.run(3.0)
        cluster.stop(absent)
        cluster.run(2.0)
        for number in range(18):
            cluster.add(Resource(f"r{number}", kind="feed"), via="a")
        cluster.run(2.0)

        feeds._broken_until = cluster.scheduler.now + 10.0
        for _ in range(60):
            feeds.burst()
        cluster.run(2.0)
        is_live = [one for one in feeds.open_sessions() if one.options.retries and not one.options.has_replay]
        waiting = [one.connection.resource for one in is_live if one.read]
        cluster.start(absent)
        cluster.run(5.0)

        history = cluster.nodes["a"].state.history
        for id in waiting:
            if any(row.happened is Happened.MOVES and row.cause is Cause.BALANCED for row in history.of(id)):
                cluster._judge.object(f"{id} was rebalanced while its messages waited")
        return life_of(cluster, bugs)
