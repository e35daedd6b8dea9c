"""How a leader learns which voters have fast disks."""

from pydrm.engine.disk.slow_disk import FollowerLatency


def answer(echoes: FollowerLatency, peer: str, took_s: float, times: int = 5) -> None:
    for index in range(1, times + 1):
        echoes.sent(peer, index, now=10.0 * index)
        echoes.acknowledged(peer, index, now=10.0 * index + took_s)


def test_voter_with_only_fast_recent_acks_has_a_fast_disk():
    echoes = FollowerLatency()
    answer(echoes, "b", took_s=0.01)
    answer(echoes, "c", took_s=0.2)
    answer(echoes, "d", took_s=0.01, times=4)  # too few to tell

    assert echoes.faster_than(0.05) == ["b"]

    answer(echoes, "b", took_s=0.2, times=1)
    assert echoes.faster_than(0.05) == []


def test_ack_latency_is_measured_from_the_first_entry_in_flight():
    echoes = FollowerLatency()
    answer(echoes, "b", took_s=0.01, times=4)
    echoes.sent("b", 7, now=100.0)
    echoes.sent("b", 8, now=100.5)

    echoes.acknowledged("b", 6, now=100.6)  # an older one
    echoes.acknowledged("b", 8, now=101.0)

    assert echoes.faster_than(0.9) == []
    assert echoes.faster_than(1.1) == ["b"]


def test_link_loss_resets_the_fast_disk_status():
    """A leader with a slow disk would wait for it again and again, and append nothing meanwhile."""
    echoes = FollowerLatency()
    answer(echoes, "b", took_s=0.01)
    echoes.sent("b", 9, now=100.0)

    echoes.forget("b")
    echoes.acknowledged("b", 9, now=200.0)  # what the link has lost does not count
    assert echoes.faster_than(0.05) == []

    answer(echoes, "b", took_s=0.01)
    assert echoes.faster_than(0.05) == ["b"]
