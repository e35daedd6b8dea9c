"""The base of the simulated apps whose releases have different sources."""

from random import Random

from pydrm import DrmError, Webhook
from pydrm.testing.simulation import SimulatedCluster


def webhook(id, customer=None, **fields):
    """The simulated receiver knows a customer by the end of its URL."""
    fields = {"url": f"https://example.com/{customer or id}", "topics": customer or id, **fields}
    return Webhook(id, secret="whsec_" + "0" * 32, **fields)


class DeployedApp:
    """Three nodes. A subclass has `_set_up`, which registers the release that `releases` names for a node."""

    def __init__(self, seed, release):
        self.random, self.events, self.violations = Random(seed), 0, []
        self.releases = dict.fromkeys("abc", release)
        self.cluster = SimulatedCluster(seed, set_up=self._set_up)
        self.cluster.receiver.may_drop = False

    def run_steps(self, *steps):
        """Return the violations of the first of *steps* that has any."""
        with self.cluster as cluster:
            cluster.run(4.0)
            for step in steps:
                step()
                # `settle` would wait for the sources to connect to the third party, which a function doesn't.
                if found := [*self.violations, *cluster.verify()]:
                    return found
        return []

    def _restart(self, node, name):
        self.releases[node] = name
        self.random.choice([self.cluster.stop, self.cluster.stop, self.cluster.kill])(node)
        while self.cluster.nodes[node].host.alive:
            self._run(0.5)
        self._run(self.random.uniform(0.5, 4.0))
        self.cluster.start(node)
        self._run(3.0)

    def _publish(self, topic):
        self.events += 1
        id = f"event{self.events}"
        self._call(lambda drm: drm.publish(topic, {}, event_id=id))
        return id

    def _call(self, method):
        node = self.cluster.nodes["a"]
        task = node.host.app.create_task(method(node.manager))
        while not task.done():
            self._run(0.1)
        try:
            task.result()
        except DrmError as error:
            self.violations.append(f"a call failed: {error}")

    def _run(self, seconds):
        self.cluster.run(seconds)
