"""Pollers that are frozen with requests in flight, checked against the third party's log and the callbacks' output."""

import contextlib
import itertools
import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import attrs
import pytest

from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.freezing import freeze_between_callbacks
from tests.scenarios.acceptance.quotes import Asked, Quotes
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, with_app
from tests.support.waiting import wait_until

PROGRAM = with_app("tests.scenarios.acceptance.quotes_app:set_up")

# One below and one from the interval on from which each next due time is saved before a request is sent.
QUICK_S = 0.5
SLOW_S = 5.0
SOONER_S = 2.0  # than the interval less the tenth by which a poller finds back to its phase; a busy machine is late
QUICK = [f"quick{number}" for number in range(18)]
SLOW = [f"slow{number}" for number in range(9)]
NOTED_S = 2.0  # what a callback was told is in the checkpoint by then


@attrs.frozen
class Told:
    """A change delivered to a callback."""

    at_s: float
    resource: str
    token: int
    quote: str


@attrs.frozen
class Scenario:
    cluster: ProcessCluster
    quotes: Quotes
    ledger: Path

    def told(self, quote: str) -> dict[str, list[Told]]:
        lines = self.ledger.read_text().splitlines() if self.ledger.exists() else []
        found: dict[str, list[Told]] = {id: [] for id in [*QUICK, *SLOW]}
        for told in (Told(**json.loads(line)) for line in lines):
            if told.quote == quote:
                found[told.resource].append(told)
        return found

    def asked(self) -> dict[str, list[Asked]]:
        found: dict[str, list[Asked]] = {id: [] for id in [*QUICK, *SLOW]}
        for asked in self.quotes.asked:
            found[asked.resource].append(asked)
        return found

    def until(self, condition: Callable[[], bool]) -> None:
        wait_until(condition, self.cluster.log_tails)

    def all_are_told(self, quote: str) -> bool:
        return all(self.told(quote).values())


@contextlib.contextmanager
def make_scenario(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scenario]:
    ledger = directory / "ledger.jsonl"
    monkeypatch.setenv("QUOTES_LEDGER", str(ledger))
    with Quotes() as quotes:
        definitions = [
            {"id": id, "kind": "http_poll", "url": f"http{quotes.url}", "interval": interval_s, "decode": "text",
             "on_change": "write down"}
            for ids, interval_s in ((QUICK, QUICK_S), (SLOW, SLOW_S))
            for id in ids
        ]  # fmt: skip
        with ProcessCluster(
            "abc", resources=definitions, lease_ttl_s=LEASE_TTL_S, directory=directory, program=PROGRAM
        ) as cluster:
            cluster.start()
            cluster.wait_ready()
            yield Scenario(cluster, quotes, ledger)


@pytest.mark.linux
def test_resumed_poller_neither_polls_nor_reports_under_its_old_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """
    Responses wait in its sockets and all its polls are overdue. Its successors have already reported the same changes.
    """
    with make_scenario(tmp_path, monkeypatch) as scenario:
        scenario.until(lambda: scenario.all_are_told("first"))
        time.sleep(NOTED_S)
        victim = scenario.cluster.leader()
        stale = {id: asked[-1] for id, asked in scenario.asked().items() if asked[-1].node == victim}
        assert stale.keys() & set(QUICK) and stale.keys() & set(SLOW)

        # The others' next polls are overdue when it thaws.
        waiting = {*QUICK[::2], *SLOW[::2]}
        assert stale.keys() & waiting and stale.keys() - waiting
        scenario.quotes.keep_waiting(victim, waiting)
        time.sleep(2 * QUICK_S)
        frozen_s = freeze_between_callbacks(scenario.cluster[victim])
        scenario.quotes.quote = "second"
        scenario.until(lambda: scenario.all_are_told("second"))
        scenario.quotes.answer_all()
        time.sleep(0.2)  # until the answers are in its sockets
        thawed_s = scenario.cluster[victim].thaw()
        time.sleep(2.0)

        successors = {id: scenario.told("second")[id][0] for id in stale}
        assert {id for id in stale if successors[id].token <= stale[id].token} == set()
        # The first quote was told of and noted before; the second was told of once, by who held it then.
        assert [told for told in scenario.told("second").values() if len(told) > 1] == []
        assert [told for told in scenario.told("first").values() if len(told) > 1] == []
        for id, asked in scenario.asked().items():
            if id in stale:
                # What it had sent before is read while it is frozen.
                assert [one for one in asked if one.token == stale[id].token and one.at_s > thawed_s] == []
            assert [one.token for one in asked] == sorted(one.token for one in asked)
            if id in SLOW:
                gaps = [after.at_s - before.at_s for before, after in itertools.pairwise(asked)]
                assert min(gaps) > 0.9 * SLOW_S - SOONER_S
        assert thawed_s - frozen_s > LEASE_TTL_S
