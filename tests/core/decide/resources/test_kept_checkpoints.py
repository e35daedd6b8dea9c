"""The checkpoints of resources that a source has removed: when they are restored, and when they are discarded."""

import pytest

from pydrm.core.codec import encode_command
from pydrm.core.commands.handles import HandleRef
from pydrm.core.commands.resources import AddResources, PauseResources, RemoveResources
from pydrm.core.decide import kept_checkpoints
from pydrm.core.sections import Section
from pydrm.core.snapshot import take
from tests.core.build import remove, through_bytes
from tests.core.decide.resources.feed import FEED, bring, handle
from tests.core.timed_cluster import TimedCluster, timed_cluster


def listed(*ids: str, protocol: int = 4) -> TimedCluster:
    """Return a cluster whose source owns *ids*. Each has its id as its checkpoint."""
    machine = timed_cluster(6, protocol=protocol)
    machine.do(AddResources((FEED,)))
    bring(machine, *ids)
    for id in ids:
        machine.save(id, id.encode())
    return machine


def unlist(machine: TimedCluster, *ids: str, keep_s: int = 60, closes: bool = True) -> None:
    machine.do(RemoveResources(ids, handle(machine), keep_s))
    if closes:
        machine.settle()


def wait(machine: TimedCluster, seconds: int) -> None:
    for _ in range(seconds):
        machine.wall_ms += 1000
        machine.tell_time()


@pytest.mark.parametrize("closes", [True, False])
@pytest.mark.parametrize(("url", "expected"), [("", b"last"), ("another", None)])
def test_last_checkpoint_is_restored_for_the_same_definition(url: str, expected: bytes | None, *, closes: bool):
    """The holder saves once more after the removal, and the resource may return before the holder has closed it."""
    machine = listed("r1")
    unlist(machine, "r1", closes=False)
    machine.save("r1", b"last")
    if closes:
        machine.settle()

    bring(machine, "r1", url=url, weight=2)
    machine.settle()

    assert machine.saved("r1") == expected
    assert not machine.state.kept


def test_paused_resource_keeps_its_checkpoint():
    machine = listed("r1")
    machine.do(PauseResources(("r1",)))
    machine.settle()

    unlist(machine, "r1")
    bring(machine, "r1")

    assert machine.saved("r1") == b"r1"


def test_watermark_of_a_holder_that_dies_during_the_removal_is_kept():
    machine = listed("r1")
    machine.raise_watermark(machine.holder("r1"), 77)
    unlist(machine, "r1", closes=False)

    machine.expire(machine.holder("r1"))
    bring(machine, "r1")

    assert machine.watermark("r1") == 77


@pytest.mark.parametrize("closes", [True, False])
def test_removal_by_the_app_discards_the_checkpoint(*, closes: bool):
    machine = listed("r1", "r2")
    unlist(machine, "r1", closes=closes)

    machine.do(remove("r1", "r2"))
    unlist(machine, "r1", "r2")
    bring(machine, "r1", "r2")

    assert (machine.saved("r1"), machine.saved("r2")) == (None, None)


def test_repeated_removal_does_not_discard_the_checkpoint():
    """The source's next fetch may come before the holder has closed the resource."""
    machine = listed("r1")
    unlist(machine, "r1", closes=False)

    unlist(machine, "r1", keep_s=0)
    bring(machine, "r1")

    assert machine.saved("r1") == b"r1"


def test_each_checkpoint_expires_after_its_own_duration():
    machine = listed("long", "short")
    unlist(machine, "long", keep_s=20)
    unlist(machine, "short", keep_s=10)

    kept = []
    for seconds in (9, 4, 12):
        wait(machine, seconds)
        kept.append(sorted(machine.state.kept))

    assert kept == [["long", "short"], ["long"], []]


def test_clock_that_jumps_forward_expires_nothing():
    machine = listed("r1")
    unlist(machine, "r1")
    wait(machine, 1)

    machine.wall_ms += 86_400_000
    wait(machine, 2)

    assert "r1" in machine.state.kept


@pytest.mark.parametrize(("limit", "value"), [("KEPT_MAX", 2), ("KEPT_BYTES_MAX", 4)])
def test_oldest_checkpoints_are_discarded_at_the_limit(monkeypatch: pytest.MonkeyPatch, limit: str, value: int):
    monkeypatch.setattr(kept_checkpoints, limit, value)
    machine = listed("r1", "r2", "r3", "r4")

    unlist(machine, "r1", keep_s=900)
    unlist(machine, "r2", "r3", "r4")

    assert sorted(machine.state.kept) == ["r3", "r4"]


def test_kept_checkpoints_are_in_the_snapshot_and_the_digest():
    machine = listed("r1")
    unlist(machine, "r1")

    machine.state = through_bytes(machine.state)
    digest = machine.digest
    machine.state.kept.digest += 1
    assert machine.digest != digest
    machine.state.kept.digest -= 1
    bring(machine, "r1")

    assert machine.saved("r1") == b"r1"


def test_nothing_is_kept_before_protocol_4():
    machine, older = listed("r1", protocol=3), listed("r1", protocol=3)

    unlist(machine, "r1")
    unlist(older, "r1", keep_s=0)

    assert machine.digest == older.digest
    assert Section.KEPT not in take(machine.state).head.counts
    assert b"keep_s" not in encode_command(RemoveResources(("r1",), HandleRef("feed", 0, 1)))
