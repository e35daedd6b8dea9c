"""
Polling while nodes are killed and hand over, checked against nginx's access log.

The interval is much longer than a failover, so a repeated poll would be visible.
"""

import contextlib
import itertools
import os
import time
from collections.abc import Iterator
from pathlib import Path

import attrs

from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, spaced
from tests.support.servers import nginx
from tests.support.waiting import PATIENCE_S, wait_until

INTERVAL_S = 6.0
SOONER_S = 2.0  # than the interval less the tenth by which a poller finds back to its phase; a busy machine is late
LATER_S = LEASE_TTL_S + 2.0
POLLERS = 30
CHECKPOINT_INTERVAL_S = 1.0
OLD_S = 1_700_000_000  # when the pages were changed last


@attrs.frozen
class Poll:
    at_s: float
    resource: str
    node: str
    token: int
    etag: str


class Log:
    def __init__(self, path: Path) -> None:
        self._path = path

    def polls(self) -> dict[str, list[Poll]]:
        found: dict[str, list[Poll]] = {}
        for line in self._path.read_text().splitlines():
            at, _, uri, etag, _ = line.split(" ", 4)
            path, _, query = uri.partition("?")
            values = dict(pair.split("=") for pair in query.split("&"))
            poll = Poll(float(at), path.strip("/"), values["node"], int(values["token"]), etag.strip('"\\x2'))
            found.setdefault(poll.resource, []).append(poll)
        return found

    def wait_until_all_polled(self, since_s: float) -> None:
        wait_until(lambda: sum(polls[-1].at_s > since_s for polls in self.polls().values()) == POLLERS)

    def verify(self, skipped: int) -> None:
        """*skipped* is the number of polls that may be missing because they were in flight when their node died."""
        gaps = []
        for polls in self.polls().values():
            assert [poll.token for poll in polls] == sorted(poll.token for poll in polls)
            # What was seen is never forgotten.
            assert [poll.resource for poll in polls[1:] if poll.etag in ("", "-")] == []
            gaps += [after.at_s - before.at_s for before, after in itertools.pairwise(polls)]
        assert min(gaps) > 0.9 * INTERVAL_S - SOONER_S
        assert len([gap for gap in gaps if gap > 1.1 * INTERVAL_S + LATER_S]) <= skipped
        assert max(gaps) < 2.2 * INTERVAL_S + LATER_S


@contextlib.contextmanager
def make_scenario(directory: Path) -> Iterator[tuple[ProcessCluster, Log]]:
    with nginx(directory) as server:
        for number in range(POLLERS):
            page = directory / "www" / f"r{number}"
            page.write_text(f"poll me {number}")
            # A poller does not trust the validators of a page that may change once more within the same second.
            os.utime(page, (OLD_S, OLD_S))
        url = f"http://127.0.0.1:{server.port}/{{id}}?node={{node}}&token={{token}}"
        resources = [
            {"id": f"r{number}", "kind": "http_poll", "url": url, "interval": INTERVAL_S} for number in range(POLLERS)
        ]
        with ProcessCluster("abc", resources=resources, lease_ttl_s=LEASE_TTL_S, directory=directory) as cluster:
            cluster.start()
            cluster.wait_ready()
            log = Log(directory / "access.log")
            (directory / "access.log").touch()
            log.wait_until_all_polled(0.0)
            # What a holder saw within the second before it died it may not have saved.
            time.sleep(CHECKPOINT_INTERVAL_S + 1.0)
            yield cluster, log


def test_kill_9_neither_repeats_nor_skips_a_poll(tmp_path: Path, rounds: range) -> None:
    with make_scenario(tmp_path) as (cluster, log):
        for number in spaced(rounds):
            victim = "abc"[number % 3]
            cluster[victim].kill()
            log.wait_until_all_polled(time.time())
            cluster.start(victim)
            cluster.wait_ready()
            log.wait_until_all_polled(time.time())
        log.verify(skipped=len(rounds))


def test_a_planned_move_neither_repeats_nor_skips_a_poll(tmp_path: Path) -> None:
    with make_scenario(tmp_path) as (cluster, log):
        for victim in "ab":
            cluster[victim].terminate()
            assert cluster[victim].wait(timeout_s=PATIENCE_S) == 0
            cluster.start(victim)
            cluster.wait_ready()
            log.wait_until_all_polled(time.time())
        log.verify(skipped=1)
