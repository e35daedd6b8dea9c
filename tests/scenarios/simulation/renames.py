"""
Rolling deploys that rename a source and roll it back, while nodes crash and customers edit their rows.

Besides the simulator's own invariants, which cover positions and events:

    continuously     A canary neither marks the source of the other nodes as deleted, nor takes its resources.
                     A webhook gets nothing while its new URL is rejected or the app has suspended it. Nor does it get
                     the events of another customer who had its id.
    after a deploy   The open resources are the rows of the list, and belong to the source of the running release.
"""

import copy
from collections import defaultdict
from functools import partial

from pydrm import Resource
from pydrm.testing.simulation.held import held_by
from tests.scenarios.simulation.deployed_app import DeployedApp, webhook

NAMES = ("accounts", "customers")


class Renames(DeployedApp):
    """The app. Each release has a source with one of `NAMES`, and a customer of its own under the id "shared"."""

    def __init__(self, seed):
        # The nodes that have run each release since the last deploy was completed.
        self.ran = defaultdict(set)
        self.rows = {f"feed{number}": Resource(f"feed{number}", kind="held") for number in range(5)}
        self.rows |= {id: webhook(id) for id in ("kept", "edited")}
        super().__init__(seed, NAMES[0])

    def live(self):
        """Run a canary, a rejected edit, a deploy and its rollback. Return the violations of the first that has any."""
        deploys = [partial(self._deploy, name) for name in reversed(NAMES)]
        return self.run_steps(self._canary, self._reject_an_edit, *deploys)

    def _set_up(self, manager, host):
        name = self.releases[host.name]
        self.ran[name].add(host.name)

        async def rows():
            return [*self.rows.values(), webhook("shared", name)]

        manager.handler("held", held_by(host, host._third_party, host.random, host.clock))
        manager.source(name, poll=1)(rows)

    def _canary(self):
        node = self.random.choice("abc")
        self._restart(node, NAMES[1])
        for _ in range(160):
            # A wrong mark is soon undone, so look often.
            self._run(0.05)
        self._restart(node, NAMES[0])

    def _deploy(self, name):
        former, down = self.releases["a"], self.cluster.receiver.down
        down |= {"kept", *NAMES}
        self.cluster.receiver.promised([("kept", False)], self._publish("kept"))
        private = self._publish(former)
        self._run(0.5)
        for node in self.random.sample("abc", 3):
            self._restart(node, name)
            if self.random.random() < 0.3:
                self._delete_a_feed()
        self._restart(self.random.choice("abc"), name)
        self._run(12.0)
        self._check_rows(name)

        down.clear()
        for id in ("kept", "shared"):
            self._call(lambda drm, id=id: drm.webhooks.retry(id))
        self._delete_a_feed()
        self._run(3.0)
        self._check_rows(name)
        if self.cluster.receiver.arrived[name, private]:
            self.violations.append(f"{private} was leaked to another customer")
        self.ran = defaultdict(set, {name: set("abc")})

    def _reject_an_edit(self):
        self.rows["edited"] = copy.replace(webhook("edited"), url="typo")
        self._run(3.0)
        event = self._publish("edited")
        self._call(lambda drm: drm.resume("edited"))
        self._check_withheld(event, "its former URL")
        self._call(lambda drm: drm.pause("edited"))
        self.rows["edited"] = copy.replace(webhook("edited"), url="https://example.com/new/edited")
        self._check_withheld(event, "a suspended customer")
        self._call(lambda drm: drm.resume("edited"))
        self._run(3.0)
        if not self.cluster.receiver.arrived["edited", event]:
            self.violations.append(f"{event} never reached the corrected URL")

    def _delete_a_feed(self):
        if feeds := [id for id in self.rows if id.startswith("feed")][2:]:
            del self.rows[feeds[0]]
            self.cluster.third_party.may_begin_anew(feeds[0])

    def _run(self, seconds):
        self.cluster.run(seconds)
        for state in self.cluster._states():
            if len(self.ran[NAMES[1]]) != 1 or "feed0" not in state.records:
                continue
            if state.records["feed0"].owner != NAMES[0]:
                self.violations.append("a canary has taken feed0")
            if state.records[NAMES[0]].definition.deleted:
                self.violations.append("a canary has deleted the source")

    def _check_rows(self, name):
        rows = [row for row in self.cluster.nodes["a"].manager.resources() if row["source"]]
        running = {row["id"]: row["source"] for row in rows if row["state"] != "paused"}
        if running != dict.fromkeys([*self.rows, "shared"], name):
            self.violations.append(f"the resources are not those of {name}: {running}")

    def _check_withheld(self, event, receiver):
        self._run(3.0)
        if self.cluster.receiver.arrived["edited", event]:
            self.violations.append(f"{event} was sent to {receiver}")
