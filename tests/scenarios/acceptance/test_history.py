"""The history is the same on every node and complete for clients that follow it, whichever nodes die."""

import contextlib
import threading
import time
from pathlib import Path

from pydrm.client.client import Client
from pydrm.errors import Unavailable
from pydrm.results import HistoryEntry
from tests.scenarios.acceptance.scenario import Scenario, make_scenario
from tests.support.waiting import PATIENCE_S


def histories(scenario: Scenario) -> list[list[HistoryEntry]]:
    return [Client(scenario.cluster.admins[name]).history() for name in "abc"]


def test_history_is_equal_on_all_nodes_and_complete_when_followed(tmp_path: Path) -> None:
    """The node that a client asks is killed, and then all nodes."""
    with make_scenario(tmp_path, resources=30) as scenario:
        scenario.start_all()
        told: list[HistoryEntry] = []

        def follow() -> None:
            # While all nodes are gone, none answers. Who follows goes on after the last entry.
            while not over.is_set():
                with contextlib.suppress(Unavailable):
                    newest = told[-1]["number"] if told else 0
                    for entry in Client(scenario.cluster.admins.values()).watch(after=newest):
                        told.append(entry)

        over = threading.Event()
        threading.Thread(target=follow, daemon=True).start()
        scenario.settle("bc", scenario.cluster["a"].kill())
        for name in "bc":
            scenario.cluster[name].kill()
        scenario.cluster.start("a", "b", "c")
        scenario.cluster.wait_ready("a", "b", "c")
        scenario.wait_held(scenario.ids)

        deadline_s = time.monotonic() + PATIENCE_S
        while not (told == (seen := histories(scenario))[0] == seen[1] == seen[2]):
            assert time.monotonic() < deadline_s, [len(told), *map(len, seen)]
            time.sleep(0.1)
        over.set()
        assert [entry["number"] for entry in told] == list(range(1, len(told) + 1))
        assert {entry["happened"] for entry in told} >= {"assigned", "open"}
        scenario.verify()
