"""
Deploys whose new source has a bug, rows that move between lists, and customers who repair their webhooks.

Nodes are killed or stopped at random in each deploy. Besides the simulator's own invariants:

    A customer who has a row stays connected, whatever a renamed source returns or raises. A deleted one is closed.
    A customer whom the app has suspended stays closed, and another customer with its id doesn't.
    A webhook's own pause ends with a new URL, and with nothing else.
"""

import asyncio

from pydrm import Resource
from pydrm.core.commands.resources import ResumeResources
from pydrm.testing.simulation.held import held_by
from tests.scenarios.simulation.deployed_app import DeployedApp, webhook

# How long a wrong pause of deleted entries takes, with the waits that the tests have shortened.
LATER_S = 20.0


def feed(id, account=""):
    return Resource(id, kind="held", account=account or id)


class Successions(DeployedApp):
    """A release maps the names of its sources to functions. The lists `rows` and `paid` are the app's database."""

    def __init__(self, seed):
        self.rows = [*(feed(f"feed{number}") for number in range(14)), webhook("hook")]
        self.paid = [feed("paid0")]
        super().__init__(seed, {"accounts": self.rows.copy, "paid": self.paid.copy})

    def rename_with_a_failing_source(self):
        def failing():
            raise RuntimeError("the table does not exist")

        self._deploy(customers=failing)
        self._run(2 * LATER_S)
        self._check_open(self.rows + self.paid, "a failing source")

    def rename_with_a_short_list(self):
        self._deploy(customers=lambda: self.rows[:2])
        self._check_open(self.rows + self.paid, "a short list")

    def rename_with_an_empty_list(self):
        self._deploy(customers=list)
        self._check_open(self.rows + self.paid, "an empty list")

    def rename_with_other_topics(self):
        self._call(lambda drm: drm.pause("hook"))
        event = self._publish("hook")
        self._deploy(customers=lambda: [*self.rows[:-1], webhook("hook", topics=["hook.*", "#.hook"])])
        self._check_open(self.rows[:-1] + self.paid, "other topics")
        self._call(lambda drm: drm.resume("hook"))
        self._check_arrived("hook", event)

    def delete_a_source_and_move_a_row(self):
        self._deploy(paid=lambda: [*self.paid, self.rows[0]])
        self._check_open([*self.paid, self.rows[0]], "a deletion")

    def move_a_suspended_customer(self):
        self._call(lambda drm: drm.pause("feed0"))
        row = self.rows.pop(0)
        self._run(3.0)
        # A resume from a node that hasn't yet seen the row go.
        self._call(lambda drm: drm._node.engine.propose(ResumeResources(("feed0",)), timeout=5))
        self._restart(node := self.random.choice("abc"), self.releases[node])
        self.paid.append(row)
        self._run(5.0)
        self._check_open([*self.rows, self.paid[0]], "a move")
        self._call(lambda drm: drm.resume("feed0"))
        self._run(3.0)
        self._check_open(self.rows + self.paid, "a resume")

    def give_a_suspended_id_to_another_customer(self):
        self._call(lambda drm: drm.pause("feed0"))
        del self.rows[0]
        self._run(3.0)
        self.cluster.third_party.may_begin_anew("feed0")
        self._call(lambda drm: drm.add(feed("feed0", "another")))
        self._run(3.0)
        self._check_open([*self.rows, *self.paid, feed("feed0")], "a new sign-up")

    def repair_a_webhook(self):
        receiver = self.cluster.receiver
        receiver.rejects["hook"] = 410
        self._publish("hook")
        self._run(2.0)
        event = self._publish("hook")
        self.rows[-1] = webhook("hook", timeout=7)
        self._run(3.0)
        if receiver.arrived["hook", event]:
            self.violations.append(f"{event} was sent to a URL that is gone")
        self.rows[-1] = webhook("hook", url="https://example.com/new")
        self._check_arrived("new", event)

    def replace_a_url_just_before_its_410(self):
        receiver = self.cluster.receiver
        receiver.rejects["hook"], receiver.response_delay_s = 410, 2.5
        self._publish("hook")
        self.rows[-1] = webhook("hook", url="https://example.com/new")
        self._run(4.0)
        self._check_arrived("new", self._publish("hook"))

    def _set_up(self, manager, host):
        manager.handler("held", held_by(host, host._third_party, host.random, host.clock))
        for name, rows in self.releases[host.name].items():

            async def source(rows=rows):
                await asyncio.sleep(0.01)
                return rows()

            manager.source(name, poll=1, max_retry=1)(source)

    def _deploy(self, **sources):
        release = {"paid": self.paid.copy, **sources}
        for node in self.random.sample("abc", 3):
            self._restart(node, release)
        self._run(LATER_S)

    def _check_open(self, rows, after):
        listed = self.cluster.nodes["a"].manager.resources()
        running = {row["id"] for row in listed if row["state"] != "paused" and not row["kind"].startswith("source.")}
        expected = {row.id for row in rows}
        if closed := sorted(expected - running):
            self.violations.append(f"after {after}, these are closed: {closed}")
        if left := sorted(running - expected):
            self.violations.append(f"after {after}, these are connected: {left}")

    def _check_arrived(self, receiver, event):
        self._run(5.0)
        if not self.cluster.receiver.arrived[receiver, event]:
            self.violations.append(f"{event} never reached {receiver}")
