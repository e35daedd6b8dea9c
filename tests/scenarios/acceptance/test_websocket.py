"""
Websockets whose holders are killed and frozen.

The tests check the third party's connection log and the callback output of all processes.
"""

import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs
import pytest

from pydrm.client.client import Client
from pydrm.errors import ClusterRefused, DrmError, Unavailable
from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.feed import Feed
from tests.scenarios.acceptance.freezing import freeze_between_callbacks
from tests.scenarios.acceptance.json_lines import JsonLines
from tests.scenarios.acceptance.scenario import spaced, with_app
from tests.support.waiting import PATIENCE_S, wait_until

LEASE_TTL_S = 2.0
RESOURCES = [f"r{number}" for number in range(6)]


@attrs.frozen
class Delivery:
    """A message that a callback was given."""

    at_s: float
    node: str
    resource: str
    token: int
    id: int


@attrs.frozen
class Scenario:
    feed: Feed
    cluster: ProcessCluster
    lines: JsonLines[Delivery]

    def deliveries(self) -> dict[str, list[Delivery]]:
        """By resource, in the order of time."""
        by_resource: dict[str, list[Delivery]] = {id: [] for id in RESOURCES}
        for delivery in sorted(self.lines.all(), key=lambda one: one.at_s):
            by_resource[delivery.resource].append(delivery)
        return by_resource

    def until_all_are_held(self, since_s: float = 0.0) -> None:
        """Until a callback has had a message of each resource, after this was called and after *since_s*."""
        called_s = time.monotonic()
        deadline_s = called_s + PATIENCE_S
        while time.monotonic() < deadline_s:
            newest = [deliveries[-1] for deliveries in self.deliveries().values() if deliveries]
            if len(newest) == len(RESOURCES) and all(one.at_s > max(since_s, called_s) for one in newest):
                return
            time.sleep(0.1)
        raise AssertionError(f"not all are held: {self.cluster.log_tails()}")

    def until_all_is_read(self) -> None:
        """Silence the feed, and wait until the callbacks have received everything it sent."""
        self.feed.silent.set()
        deadline_s = time.monotonic() + PATIENCE_S
        while any(
            not deliveries or deliveries[-1].id < self.feed.sent[resource]
            for resource, deliveries in self.deliveries().items()
        ):
            assert time.monotonic() < deadline_s, f"not all is read: {self.cluster.log_tails()}"
            time.sleep(0.05)

    def until_its_connections_end(self, node: str) -> None:
        """Wait until the feed has read everything that *node* has sent, and then its end."""
        wait_until(lambda: all(stay.until_s is not None for stay in self.feed.stays if stay.node == node))

    def holder(self, resource: str) -> str:
        return next(row["holder"] for row in self.any_client().resources() if row["id"] == resource)

    def any_client(self) -> Client:
        running = next(name for name in self.cluster.names if self.cluster[name].running)
        return Client(self.cluster[running].admin, timeout=5)

    def verify(self) -> None:
        for resource, deliveries in self.deliveries().items():
            tokens = [delivery.token for delivery in deliveries]
            assert tokens == sorted(tokens), f"{resource}: a message was delivered under an old token"
            # Whoever holds it next goes on from what was saved: some may come twice, none is left out.
            ids = {delivery.id for delivery in deliveries}
            assert ids == set(range(1, max(ids) + 1)), f"{resource}: lost {set(range(1, max(ids))) - ids}"


@contextlib.contextmanager
def make_scenario(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scenario]:
    monkeypatch.setenv("FEED_DIARY", str(directory))
    with Feed() as feed:
        definitions = [
            {
                "id": id,
                "kind": "websocket",
                "url": feed.url,
                "on_message": "write_down",
                "decode": "json",
                "checkpoint_field": "id",
                "checkpoint_start": 0,
            }
            for id in RESOURCES
        ]
        with ProcessCluster(
            "abc",
            resources=definitions,
            lease_ttl_s=LEASE_TTL_S,
            directory=directory,
            program=with_app("tests.scenarios.acceptance.feed_node:set_up"),
        ) as cluster:
            cluster.start()
            cluster.wait_ready()
            scenario = Scenario(feed, cluster, JsonLines(directory, "*.jsonl", Delivery))
            scenario.until_all_are_held()
            yield scenario


def test_kill_9_of_the_holder_loses_nothing_in_between(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rounds: range
) -> None:
    """The third party keeps producing messages, and the next holder resumes after the last checkpoint."""
    with make_scenario(tmp_path, monkeypatch) as scenario:
        for number in spaced(rounds):
            time.sleep(1.5)
            victim = scenario.holder(RESOURCES[number % len(RESOURCES)])
            killed_s = scenario.cluster[victim].kill()
            scenario.until_all_are_held(killed_s + LEASE_TTL_S)
            scenario.verify()
            # Not from where the former holder began, but from what it has saved since.
            taken_over = [stay for stay in scenario.feed.stays if stay.since_s > killed_s]
            began_at = {stay.resource: stay.last_id for stay in scenario.feed.stays if stay.since_s < killed_s}
            assert all(stay.last_id >= began_at[stay.resource] for stay in taken_over)
            assert any(stay.last_id > began_at[stay.resource] for stay in taken_over)
            scenario.cluster.start(victim)
            scenario.cluster.wait_ready(victim)
            scenario.until_all_are_held(time.monotonic())


@pytest.mark.linux
def test_frozen_holder_delivers_nothing_on_resume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rounds: range
) -> None:
    """Messages wait in its sockets, and its tokens are stale by the time it could read them."""
    with make_scenario(tmp_path, monkeypatch) as scenario:
        for number in spaced(rounds):
            victim = scenario.holder(RESOURCES[number % len(RESOURCES)])
            frozen_s = freeze_between_callbacks(scenario.cluster[victim])
            scenario.until_all_are_held(frozen_s + LEASE_TTL_S)
            scenario.cluster[victim].thaw()
            time.sleep(1)
            scenario.verify()
            if not scenario.cluster[victim].running:
                scenario.cluster.start(victim)
                scenario.cluster.wait_ready(victim)
            scenario.until_all_are_held(time.monotonic() + 0.5)
        scenario.verify()


class Sender(threading.Thread):
    """
    Sends messages in sequence through one node until `stop`.

    Attributes:
        delivered, refused, unknown: The messages, by reported outcome.
    """

    def __init__(self, name: str, admin: str) -> None:
        super().__init__(daemon=True)
        self.delivered: list[str] = []
        self.refused: list[str] = []
        self.unknown: list[str] = []
        self._of = name
        self._client = Client(admin, timeout=5)
        self._over = threading.Event()

    def run(self) -> None:
        count = 0
        while not self._over.is_set():
            text = f"{self._of} {count}"
            try:
                self._client.send(RESOURCES[count % len(RESOURCES)], text)
            except DrmError as error:
                certain = isinstance(error, ClusterRefused) or (isinstance(error, Unavailable) and error.unsent)
                (self.refused if certain else self.unknown).append(text)
                time.sleep(0.01)
            else:
                self.delivered.append(text)
            count += 1

    def stop(self) -> None:
        self._over.set()
        self.join(10)


def test_acknowledged_sends_arrive_despite_a_killed_holder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rounds: range
) -> None:
    """
    Delivered messages arrive exactly once, and rejected ones never do. Only the rest have an unknown outcome.

    The feed is silent from before the kill until it has seen the connections end. If a process dies with unread data,
    or the third party writes to it afterwards, the connection is reset and the third party loses what it has not read
    yet; see docs/limits.md.
    """
    with make_scenario(tmp_path, monkeypatch) as scenario:
        for number in spaced(rounds):
            senders = [Sender(f"{number}{name}", scenario.cluster[name].admin) for name in "abc"]
            for sender in senders:
                sender.start()
            wait_until(lambda senders=senders: all(len(sender.delivered) > 20 for sender in senders))
            victim = scenario.holder(RESOURCES[number % len(RESOURCES)])
            scenario.until_all_is_read()
            killed_s = scenario.cluster[victim].kill()
            scenario.until_its_connections_end(victim)
            scenario.feed.silent.clear()
            scenario.until_all_are_held(killed_s + LEASE_TTL_S)
            for sender in senders:
                sender.stop()
            scenario.cluster.start(victim)
            scenario.cluster.wait_ready(victim)
            scenario.until_all_are_held(time.monotonic())

            heard: list[Any] = [text for _, text in scenario.feed.heard]
            assert len(heard) == len(set(heard))
            for sender in senders:
                assert set(sender.delivered) <= set(heard)
                assert not set(sender.refused) & set(heard)
                # What was under way when the holder died, and what was tried while its lease ran on.
                assert len(sender.unknown) < len(sender.delivered)
            scenario.verify()
