"""Cordons, drains and manual moves on complete nodes under faults."""

from tests.scenarios.simulation.build import holding, loads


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


def test_manually_moved_resource_never_has_two_holders():
    """This includes a kind without a third party, where nothing else makes the next holder wait."""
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


def test_no_oscillation_after_planned_changes():
    """For a longer check after random runs: `python -m pydrm.testing.simulate --profile operators --rest 600`."""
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
