"""Cordons, drains and moves by hand, on whole nodes under faults."""

from __future__ import annotations

from tests.simulation.build import holding, loads


def test_a_cordoned_worker_is_cordoned_after_its_restart():
    cluster = holding(8, workers=1)
    cluster.cordon("w1", via="a")
    cluster.run(1.0)

    cluster.kill("w1")
    cluster.run(4.0)
    cluster.start("w1")
    cluster.run(2.0)
    cluster.kill("b")
    cluster.run(4.0)

    assert loads(cluster)[-1] == 0
    assert cluster.verify() == []


def test_a_resource_that_is_moved_by_hand_has_one_holder_at_any_time():
    """Also one whose kind knows no third party, for which nothing else makes the next holder wait."""
    cluster = holding(9)
    moves = cluster.third_party.moves

    for number in range(9):
        cluster.move(f"r{number}", "b", via="c")
        cluster.run(0.5)

    assert loads(cluster) == [0, 9, 0]
    assert cluster.third_party.moves > moves
    cluster.settle()
    assert loads(cluster) == [0, 9, 0]
    assert cluster.verify() == []


def test_nothing_moves_to_and_fro_after_planned_changes():
    """`python -m pydrm.testing.simulate --profile operators --rest 600` looks for longer, after random lives."""
    cluster = holding(6)
    cluster.move("r0", "b", via="a")
    cluster.cordon("b", via="a")
    cluster.cordon("c", via="a", drains=True)
    cluster.run(1.0)
    cluster.kill("a")
    cluster.run(4.0)
    cluster.settle()

    cluster.stay_at_rest(60.0)

    assert cluster.verify() == []
