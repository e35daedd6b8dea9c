"""An unguarded handler is cancelled before its node's lease expires, so that it has time to close."""

import asyncio
import contextlib
from collections.abc import Iterator

import pytest

from pydrm import Hold, Resource, ResourceManager
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import leader


class Sdk:
    """
    A handler whose client takes *close_s* to close. With *has_task*, the client has a task that only closing stops.

    Attributes:
        events: What happened to each run, and its token.
    """

    def __init__(self, close_s: float, *, has_task: bool = False, guarded: bool = False) -> None:
        self._close_s, self._has_task, self._guarded = close_s, has_task, guarded
        self.events: list[tuple[str, int]] = []
        self.node = ""

    def set_up(self, drm: ResourceManager, host: object) -> None:
        drm.handler("sdk", self.handle, guarded=self._guarded)

    async def handle(self, hold: Hold) -> None:
        reading = asyncio.create_task(asyncio.sleep(3600 if self._has_task else 0))
        self.node = hold.node
        self.events.append(("opened", hold.token))
        hold.ready()
        try:
            await asyncio.Event().wait()
        finally:
            self.events.append(("cancelled" if hold.valid else "fenced", hold.token))
            await asyncio.sleep(self._close_s)
            reading.cancel()
            self.events.append(("closed", hold.token))

    @property
    def steps(self) -> list[str]:
        return [step for step, _ in self.events]


@contextlib.contextmanager
def holding(sdk: Sdk, ttl_s: float = 3.0, *, count: int = 1, seed: int = 1) -> Iterator[SimulatedCluster]:
    with SimulatedCluster(seed, lease_ttl=ttl_s, set_up=sdk.set_up) as cluster:
        cluster.run(2.0)
        for number in range(count):
            # A single failure would move it to another node.
            cluster.add(Resource(f"r{number}", kind="sdk", give_up_after=1), via="a")
        cluster.run(1.0 + seed / 7)
        assert sdk.steps == ["opened"] * count
        yield cluster


def lose_quorum(cluster: SimulatedCluster, sdk: Sdk, *, until: str = "") -> None:
    """Pause the other nodes: until the handler has taken the step *until*, or else for longer than the lease."""
    others = [name for name in cluster.nodes if name != sdk.node]
    for name in others:
        cluster.pause(name)
    for _ in range(700):
        if until not in sdk.steps:
            cluster.run(0.01)
    if until:
        for name in others:
            cluster.resume(name)


def events(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [getattr(record, "event_name", "") for record in caplog.records]


@pytest.mark.parametrize(("ttl_s", "close_s"), [(2.0, 0.3), (3.0, 0.95), (6.0, 1.95)])
def test_a_slow_close_finishes_before_the_lease_expires(ttl_s: float, close_s: float):
    sdk = Sdk(close_s, has_task=True)
    with holding(sdk, ttl_s) as cluster:
        lose_quorum(cluster, sdk)

        assert sdk.steps == ["opened", "cancelled", "closed"]
        assert cluster.nodes[sdk.node].host.alive


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("ttl_s", [1.5, 2.0, 3.0])
def test_an_election_cancels_nothing(ttl_s: float, seed: int):
    sdk = Sdk(0.1)
    with holding(sdk, ttl_s, count=3, seed=seed) as cluster:
        cluster.pause(leader(cluster))
        cluster.run(ttl_s + 1)

        assert set(sdk.steps) == {"opened"}


def test_a_handler_reopens_under_its_token_without_a_failure_if_the_lease_survives(caplog: pytest.LogCaptureFixture):
    sdk = Sdk(0.2)
    with holding(sdk, 6.0) as cluster:
        lose_quorum(cluster, sdk, until="closed")
        cluster.run(8.0)

        assert sdk.steps == ["opened", "cancelled", "closed", "opened"]
        assert len({token for _, token in sdk.events}) == 1
        assert [row["state"] for row in cluster.nodes["a"].manager.resources()] == ["open"]
        assert not {"node.fenced", "resource.retrying"} & set(events(caplog))
        warnings = [record.event_name for record in caplog.records if record.levelname == "WARNING"]
        assert [name for name in warnings if name.startswith("node.")] == ["node.closing_early", "node.unfenced"]


def test_a_close_that_hangs_is_interrupted_although_the_lease_survives(caplog: pytest.LogCaptureFixture):
    sdk = Sdk(3600)
    with holding(sdk, 6.0) as cluster:
        lose_quorum(cluster, sdk, until="cancelled")
        cluster.run(8.0)

        assert sdk.steps == ["opened", "cancelled", "opened"]
        assert "resource.close_overdue" in events(caplog)


@pytest.mark.parametrize("has_task", [False, True])
def test_an_interrupted_close_makes_the_process_exit_only_if_the_client_keeps_running(has_task: bool):
    sdk = Sdk(3600, has_task=has_task)
    with holding(sdk) as cluster:
        lose_quorum(cluster, sdk)

        assert sdk.steps[:2] == ["opened", "cancelled"]
        assert cluster.nodes[sdk.node].host.alive is not has_task


def test_a_guarded_handler_keeps_the_whole_lease():
    sdk = Sdk(0.1, guarded=True)
    with holding(sdk) as cluster:
        lose_quorum(cluster, sdk)

        assert sdk.steps == ["opened", "fenced", "closed"]


@pytest.mark.parametrize(
    ("ttl_s", "close_s", "guarded", "warnings"),
    [(3.0, 0.9, False, 0), (3.0, 1.1, False, 1), (1.5, 0.25, False, 1), (3.0, 1.1, True, 0)],
)
def test_a_planned_close_that_is_too_slow_for_a_lost_lease_is_reported_once_per_kind(
    ttl_s: float, close_s: float, guarded: bool, warnings: int, caplog: pytest.LogCaptureFixture
):
    sdk = Sdk(close_s, guarded=guarded)
    with holding(sdk, ttl_s, count=6) as cluster:
        cluster.stop("a")
        cluster.run(4.0)

        assert sdk.steps.count("closed") == 2
        assert events(caplog).count("resource.close_slow") == warnings
