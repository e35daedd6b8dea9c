"""A third party rate limits one of three real nodes, and its request log shows that all three back off."""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import attrs

from pydrm.client.client import Client
from pydrm.core.state.records.resource import Resource
from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.quotes import Asked, Quotes
from tests.scenarios.acceptance.scenario import LEASE_TTL_S
from tests.support.waiting import PATIENCE_S, wait_until

RETRY_AFTER_S = 4
HEARD_S = 1.0  # what is on its way by then, or not known to all, may still come
NODES = "abc"


@attrs.frozen
class Scenario:
    cluster: ProcessCluster
    quotes: Quotes

    def add(self, ids: Sequence[str], **fields: object) -> None:
        Client(self.cluster["a"].admin, timeout=PATIENCE_S).add(Resource(id, **fields) for id in ids)

    def asked(self, ids: Sequence[str], since_s: float = 0.0, until_s: float = float("inf")) -> list[Asked]:
        return [one for one in self.quotes.asked if one.resource in ids and since_s < one.at_s < until_s]

    def until(self, condition: Callable[[], bool]) -> None:
        wait_until(condition, self.cluster.log_tails)

    def until_all_ask(self, ids: Sequence[str], since_s: float = 0.0) -> None:
        """Wait for requests for each of *ids* and from all nodes."""
        self.until(lambda: {one.resource for one in self.asked(ids, since_s)} == set(ids))
        assert {one.node for one in self.asked(ids, since_s)} == set(NODES)

    def until_one_is_refused(self) -> float:
        """Wait for a rejected request, and return its time."""
        self.until(lambda: len(self.quotes.refused) > 0)
        return self.quotes.refused[0].at_s


@contextlib.contextmanager
def make_scenario(directory: Path) -> Iterator[Scenario]:
    with Quotes() as quotes, ProcessCluster(NODES, lease_ttl_s=LEASE_TTL_S, directory=directory) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield Scenario(cluster, quotes)


def test_429_pauses_the_pollers_of_all_nodes_until_the_cooldown_ends(tmp_path: Path) -> None:
    """This includes pollers of another budget. Pollers of another host continue."""
    with make_scenario(tmp_path) as scenario:
        mine, others = [f"r{number}" for number in range(15)], [f"other{number}" for number in range(6)]
        slow = [f"slow{number}" for number in range(15)]
        url = f"http{scenario.quotes.url}"
        scenario.add(others, kind="http_poll", url=url.replace("127.0.0.1", "localhost"), interval=0.5)
        scenario.until_all_ask(others)
        scenario.add(mine, kind="http_poll", url=url, interval=0.5, budget="mine")
        # Their next due times are saved before each request.
        scenario.add(slow, kind="http_poll", url=url, interval=5.0)
        scenario.until_all_ask(mine)
        scenario.until_all_ask(slow)

        scenario.quotes.refuse_one(mine, retry_after_s=RETRY_AFTER_S)
        refused_s = scenario.until_one_is_refused()
        over_s = refused_s + RETRY_AFTER_S
        scenario.until(lambda: time.monotonic() > over_s)
        assert scenario.asked([*mine, *slow], refused_s + HEARD_S, over_s) == []
        scenario.until_all_ask([*mine, *slow], since_s=over_s)

        assert {one.resource for one in scenario.asked(others, refused_s + HEARD_S, over_s)} == set(others)
        assert len(scenario.quotes.refused) == 1


def test_429_pauses_websocket_connects_on_all_nodes_until_the_cooldown_ends(tmp_path: Path) -> None:
    with make_scenario(tmp_path) as scenario:
        url = f"ws{scenario.quotes.url}"
        scenario.quotes.refuse_one(["first"], retry_after_s=RETRY_AFTER_S)
        scenario.add(["first"], kind="websocket", url=url)
        refused_s = scenario.until_one_is_refused()
        rest = [f"r{number}" for number in range(15)]
        time.sleep(HEARD_S)
        scenario.add(rest, kind="websocket", url=url)
        over_s = refused_s + RETRY_AFTER_S
        scenario.until(lambda: time.monotonic() > over_s)
        assert scenario.asked(rest, until_s=over_s) == []

        scenario.until_all_ask(["first", *rest], since_s=over_s)
        assert len(scenario.asked(["first"])) == 2
