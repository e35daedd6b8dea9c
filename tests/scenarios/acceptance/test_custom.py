"""
The example kinds (MQTT, PostgreSQL LISTEN, a nightly job) on three nodes that are killed and frozen.

A publisher sends numbered messages to the broker and the database. The tests check the app's output and the database's
list of listeners.
"""

import contextlib
import itertools
import json
import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs
import paho.mqtt.client as paho
import psycopg
import pytest

from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.freezing import freeze_between_callbacks
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, spaced, with_app
from tests.support.servers import mosquitto, postgres
from tests.support.waiting import PATIENCE_S, wait_until

COUNT = 3
PAUSE_S = 0.05
NIGHT_S = 3.0


@attrs.frozen
class Line:
    at_s: float
    node: str
    resource: str
    token: int
    text: str

    @property
    def number(self) -> int:
        """The number that was published; 0 if the line only tells that the resource is held."""
        said = re.search(r"(?:/1|channel-\d:) (\d+)", self.text)
        return int(said[1]) if said else 0


class Publisher:
    """Sends 1, 2, 3 and so on, to all topics and channels alike, until told to stop."""

    def __init__(self, broker_port: int, database: psycopg.Connection[Any]) -> None:
        self.number = 0
        self._database = database
        self._broker = paho.Client(paho.CallbackAPIVersion.VERSION2)
        self._broker.connect("127.0.0.1", broker_port)
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._publish)

    def _publish(self) -> None:
        while not self._over.wait(PAUSE_S):
            number = self.number + 1
            for at in range(COUNT):
                self._broker.publish(f"mqtt-{at}/1", str(number), qos=1).wait_for_publish(10)
                self._database.execute("SELECT pg_notify(%s, %s)", [f"channel-{at}", str(number)])
            self.number = number

    @contextlib.contextmanager
    def at_work(self) -> Iterator[Publisher]:
        self._broker.loop_start()
        self._thread.start()
        try:
            yield self
        finally:
            self._over.set()
            self._thread.join()
            self._broker.disconnect()
            self._broker.loop_stop()


@attrs.frozen
class Scenario:
    cluster: ProcessCluster
    publisher: Publisher
    dsn: str
    path: Path

    def lines(self) -> dict[str, list[Line]]:
        """By resource, in the order in which they were written."""
        found: dict[str, list[Line]] = {}
        for text in self.path.read_text().splitlines() if self.path.exists() else ():
            line = Line(**json.loads(text))
            found.setdefault(line.resource, []).append(line)
        return found

    def all_go_on(self) -> None:
        """Wait until each resource has received a message sent after this call, and the job has run once."""
        number, since_s = self.publisher.number, time.monotonic()
        heard = [f"{kind}-{at}" for kind in ("mqtt", "channel") for at in range(COUNT)]
        deadline_s = since_s + PATIENCE_S
        while True:
            lines = self.lines()
            late = [id for id in heard if max((line.number for line in lines.get(id, [])), default=0) <= number]
            late += [f"job-{at}" for at in range(COUNT) if lines.get(f"job-{at}", [_NEVER])[-1].at_s < since_s]
            if not late:
                return
            assert time.monotonic() < deadline_s, f"{late} do not go on\n{self.cluster.log_tails()}"
            time.sleep(0.1)

    def holder_of(self, resource: str) -> str:
        rows = json.loads(self.cluster[self.cluster.running()[0]].cli("resources", "--json").stdout)
        return str(next(row["holder"] for row in rows if row["id"] == resource))

    def listeners(self) -> dict[str, int]:
        """How many sessions of the database listen on each channel."""
        with psycopg.connect(self.dsn, autocommit=True) as database:
            said = database.execute("SELECT query FROM pg_stat_activity WHERE query LIKE 'LISTEN%'").fetchall()
        queries = [str(query) for (query,) in said]
        return {f"channel-{at}": queries.count(f'LISTEN "channel-{at}"') for at in range(COUNT)}

    def each_is_listened_to_once(self) -> None:
        """The database also takes a moment to notice a disconnect."""
        wait_until(lambda: set(self.listeners().values()) == {1}, lambda: f"listeners: {self.listeners()}")

    def verify(self) -> None:
        for resource, lines in self.lines().items():
            tokens = [line.token for line in lines]
            assert tokens == sorted(tokens), f"{resource}: something came under an old token after its successor's"
        for at in range(COUNT):
            nights = [line.text.split() for line in self.lines()[f"job-{at}"]]
            for (before, _), (night, how) in itertools.pairwise(nights):
                repeated = int(night) == int(before) and how == "again"
                assert repeated or int(night) == int(before) + 1, f"job-{at}: {nights}"


_NEVER = Line(float("-inf"), "", "", 0, "")


@pytest.fixture
def scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scenario]:
    """Yield a scenario with all resources held and active, and verify it at the end."""
    diary = tmp_path / "diary.jsonl"
    monkeypatch.setenv("CUSTOM_DIARY", str(diary))
    with contextlib.ExitStack() as closing:
        broker = closing.enter_context(mosquitto(tmp_path))
        server = closing.enter_context(postgres(tmp_path))
        dsn = f"host=127.0.0.1 port={server.port} user=postgres dbname=postgres"
        database = closing.enter_context(psycopg.connect(dsn, autocommit=True))
        where = {"host": "127.0.0.1", "port": broker.port}
        resources = [
            *({"id": f"mqtt-{at}", "kind": "mqtt", "topic": f"mqtt-{at}/#", **where} for at in range(COUNT)),
            *({"id": f"channel-{at}", "kind": "listen", "dsn": dsn} for at in range(COUNT)),
            *({"id": f"job-{at}", "kind": "nightly", "every": NIGHT_S} for at in range(COUNT)),
        ]
        cluster = closing.enter_context(
            ProcessCluster(
                "abc",
                resources=resources,
                lease_ttl_s=LEASE_TTL_S,
                directory=tmp_path,
                program=with_app("tests.scenarios.acceptance.custom_app:set_up"),
            )
        )
        cluster.start()
        cluster.wait_ready()
        publisher = closing.enter_context(Publisher(broker.port, database).at_work())
        scenario = Scenario(cluster, publisher, dsn, diary)
        scenario.all_go_on()
        yield scenario
        scenario.all_go_on()
        scenario.each_is_listened_to_once()
        scenario.verify()


def test_resources_resume_under_higher_tokens_after_kill_9(scenario: Scenario, rounds: range) -> None:
    """Only a nightly run that the dead node had started is repeated, and the job is told so."""
    for number in spaced(rounds):
        victim = scenario.holder_of(("channel-0", "mqtt-0", "job-0")[number % 3])
        scenario.cluster[victim].kill()
        scenario.all_go_on()
        scenario.each_is_listened_to_once()
        scenario.cluster.start(victim)
        scenario.cluster.wait_ready()
        scenario.all_go_on()


@pytest.mark.linux
def test_frozen_holder_does_nothing_on_resume(scenario: Scenario) -> None:
    """Its connections stayed open, and their buffers contain the messages that arrived."""
    victim = scenario.holder_of("channel-0")
    freeze_between_callbacks(scenario.cluster[victim])
    scenario.all_go_on()
    thawed_s = time.monotonic()
    before = {id: lines[-1].token for id, lines in scenario.lines().items()}
    scenario.cluster[victim].thaw()
    scenario.all_go_on()

    late = [line for lines in scenario.lines().values() for line in lines if line.at_s > thawed_s]
    assert [line for line in late if line.token < before[line.resource]] == []
