"""
An HTTP source on three nodes, where the fetching node dies.

nginx's log shows who fetched the list and when. The third party's connection log shows what is held.
"""

import contextlib
import itertools
import json
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from pydrm.client.client import Client
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, Scenario, make_scenario, spaced, with_app
from tests.sources.nginx import Nginx
from tests.support.waiting import PATIENCE_S, wait_until

POLL_S = 0.5


@contextlib.contextmanager
def fed(directory: Path, *, count: int, **fields: Any) -> Iterator[tuple[Scenario, Nginx]]:
    """Three nodes with one source, which lists *count* of the third party's resources; all of them are held."""
    with Nginx() as nginx, make_scenario(directory, resources=count, listed=False) as scenario:
        nginx.put({"data": [{"id": id} for id in scenario.ids]}, age_s=60)
        scenario.cluster.start()
        scenario.cluster.wait_ready()
        feed = {
            "id": "feed",
            "kind": "source.http",
            "url": nginx.url(),
            "headers": {"X-Key": "{node} {token}"},
            "defaults": {"kind": "websocket", "url": scenario.witness.url},
            "poll": POLL_S,
            **fields,
        }
        add(scenario, feed)
        held(scenario, scenario.ids)
        yield scenario, nginx


def add(scenario: Scenario, *definitions: dict[str, Any]) -> None:
    lines = "\n".join(json.dumps(definition) for definition in definitions)
    assert scenario.cluster["a"].cli("add", "-", stdin=lines).exit_code == 0


def held(scenario: Scenario, ids: Sequence[str]) -> None:
    """Wait until exactly *ids* are held, each once."""
    wait_until(
        lambda: sorted(scenario.diary.held()) == sorted(ids), lambda: f"held are {sorted(scenario.diary.held())[:10]}"
    )
    assert {len(stays) for stays in scenario.diary.held().values()} <= {1}


def even(scenario: Scenario) -> None:
    """Wait until the load is balanced and nothing moves any more."""
    loads: list[int] = []

    def are_even() -> bool:
        loads[:] = [row["held"] for row in Client(scenario.cluster["a"].admin, timeout=PATIENCE_S).status()["nodes"]]
        return max(loads) - min(loads) <= 1

    wait_until(are_even, lambda: f"the loads are {loads}")


def holders(nginx: Nginx) -> list[str]:
    """Return "node token" of those that fetched the list, in order; several fetches in a row count as one."""
    seen: list[str] = []
    for request in nginx.requests():
        if not seen or seen[-1] != request["key"]:
            seen.append(request["key"])
    return seen


def fetcher(nginx: Nginx) -> str:
    return str(nginx.requests()[-1]["key"].split()[0])


def asked_more(nginx: Nginx, times: int) -> None:
    """Wait for the given number of additional requests."""
    wanted = len(nginx.requests()) + times
    wait_until(
        lambda: len(nginx.requests()) >= wanted, lambda: f"asked {len(nginx.requests())} times, {wanted} were to come"
    )


def somebody_else_asks(nginx: Nginx, victim: str) -> None:
    wait_until(lambda: fetcher(nginx) != victim, lambda: f"nobody goes on after {victim}")


def test_one_node_fetches_and_another_takes_over_after_a_kill(tmp_path: Path, rounds: range) -> None:
    """The new holder's request is conditional on the previous fetch, and resources on live nodes are unaffected."""
    begun_s = time.monotonic()
    with fed(tmp_path, count=60) as (scenario, nginx):
        asked_more(nginx, 6)
        assert len(holders(nginx)) == 1

        for _ in spaced(rounds):
            victim = fetcher(nginx)
            killed_s = scenario.cluster[victim].kill()
            somebody_else_asks(nginx, victim)
            asked_more(nginx, 6)
            held(scenario, scenario.ids)
            assert scenario.diary.ended(killed_s, nodes=scenario.others(victim)) == []
            # What moves now for the sake of the load may be the source itself.
            scenario.cluster.start(victim)
            scenario.cluster.wait_ready(victim)
            even(scenario)
            held(scenario, scenario.ids)

        keys = holders(nginx)
        assert len(keys) == len({*keys}), f"two asked by turns: {keys}"
        tokens = [int(key.split()[1]) for key in keys]
        assert tokens == sorted(tokens)
        # Whoever holds the source, it makes one unconditional request in ten intervals.
        full = [request for request in nginx.requests() if request["status"] != 304]
        assert {(request["status"], request["if_none_match"]) for request in full} == {(200, "")}
        assert len(full) <= 1 + (time.monotonic() - begun_s) / (10 * POLL_S)
        scenario.verify()


def test_an_entry_that_disappears_is_closed_and_one_that_appears_is_opened(tmp_path: Path) -> None:
    """Nothing else is touched; also while the node that fetched is dead."""
    with fed(tmp_path, count=60) as (scenario, nginx):
        left = [*scenario.ids[5:], "new-1", "new-2"]
        changed_s = time.monotonic()

        nginx.put({"data": [{"id": id} for id in left]})
        held(scenario, left)

        assert sorted(stay.resource for stay in scenario.diary.ended(changed_s)) == sorted(scenario.ids[:5])

        victim = fetcher(nginx)
        scenario.cluster[victim].kill()
        nginx.put({"data": [{"id": id} for id in left[1:]]})
        held(scenario, left[1:])
        scenario.verify()


def test_a_list_that_becomes_empty_changes_nothing(tmp_path: Path) -> None:
    """Neither does a server outage longer than a lease. Both are reported."""
    with fed(tmp_path, count=30) as (scenario, nginx):
        emptied_s = time.monotonic()
        nginx.put({"data": []})
        wait_until(lambda: "the list is empty" in shown(scenario)["detail"], lambda: f"it shows as {shown(scenario)}")
        scenario.witness.watch(2 * POLL_S)
        nginx.stop()
        wait_until(lambda: "cannot connect" in shown(scenario)["detail"], lambda: f"it shows as {shown(scenario)}")
        scenario.witness.watch(2 * LEASE_TTL_S)

        assert shown(scenario)["state"] == "retrying"
        assert scenario.diary.ended(emptied_s) == []
        held(scenario, scenario.ids)
        scenario.verify()


def test_removing_a_source_removes_its_resources_but_not_the_apps(tmp_path: Path) -> None:
    with fed(tmp_path, count=30) as (scenario, nginx):
        assert scenario.add(["mine"], at="b").exit_code == 0
        held(scenario, [*scenario.ids, "mine"])
        added_s = time.monotonic()

        assert scenario.cluster["a"].cli("remove", "feed").exit_code == 0
        held(scenario, ["mine"])

        assert [stay.resource for stay in scenario.diary.ended(added_s) if stay.resource == "mine"] == []
        asked = len(nginx.requests())
        scenario.witness.watch(3 * POLL_S)
        assert len(nginx.requests()) == asked
        scenario.verify()


@pytest.mark.parametrize("kind", ["source.file", "source.plugin"])
def test_file_and_plugin_sources_fail_over(tmp_path: Path, kind: str, rounds: range) -> None:
    """The next node sees changes that were made while the first one was dead. Other resources are not touched."""
    listed, diary = tmp_path / "list.json", tmp_path / "asked"

    def put(ids: Sequence[str]) -> None:
        written = tmp_path / "list.new"
        written.write_text(json.dumps({"data": [{"id": id} for id in ids]}))
        written.replace(listed)

    with make_scenario(
        tmp_path, resources=30, listed=False, program=with_app("tests.scenarios.acceptance.plugin_app:set_up")
    ) as scenario:
        put(scenario.ids)
        scenario.cluster.start()
        scenario.cluster.wait_ready()
        defaults = {"kind": "websocket", "url": scenario.witness.url}
        feed: dict[str, Any] = {"id": "feed", "kind": kind, "defaults": defaults, "poll": POLL_S}
        where = {"path": str(listed)}
        add(scenario, feed | (where if kind == "source.file" else {"config": {**where, "diary": str(diary)}}))
        held(scenario, scenario.ids)

        ids = list(scenario.ids)
        for number in spaced(rounds):
            victim = str(shown(scenario)["holder"])
            killed_s = scenario.cluster[victim].kill()
            gone = ids.pop(0)
            ids.append(f"new-{number}")
            put(ids)
            held(scenario, ids)
            ended = scenario.diary.ended(killed_s, nodes=scenario.others(victim))
            assert {stay.resource for stay in ended} <= {gone}
            scenario.cluster.start(victim)
            scenario.cluster.wait_ready(victim)
            even(scenario)
            held(scenario, ids)

        if kind == "source.plugin":
            asked = diary.read_text().split()
            turns = [process for process, _ in itertools.groupby(asked)]
            assert len(turns) == len({*turns}), f"two asked by turns: {turns}"
        scenario.verify()


def shown(scenario: Scenario) -> dict[str, Any]:
    running = scenario.cluster.running()[0]
    return next(row for row in scenario.resources_at(running) if row["id"] == "feed")
