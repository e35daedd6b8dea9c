"""SIGTERM: a node hands over before it exits, and takes back only its share."""

import signal
from pathlib import Path

from tests.scenarios.acceptance.scenario import LONG_TTL_S, MANY, make_scenario
from tests.support.waiting import PATIENCE_S


def test_stopped_node_hands_over_its_resources_one_by_one(tmp_path: Path, rounds: range) -> None:
    """Most resources stay open at any moment. The node needs many more of them than its window of handoffs, 48."""
    with make_scenario(tmp_path, resources=1200, lease_ttl_s=LONG_TTL_S) as scenario:
        scenario.start_all()
        for number in rounds:
            leaving = "abc"[number % 3]
            lost = [stay.resource for stay in scenario.held_by(leaving)]

            stopped_s = scenario.cluster[leaving].terminate()
            exit_code = scenario.cluster[leaving].wait(timeout_s=PATIENCE_S)
            scenario.settle(scenario.others(leaving), stopped_s)

            assert exit_code == 0
            assert len(lost) == 400
            gaps = scenario.diary.gaps(lost, stopped_s)
            closed_at_once = max(sum(other.from_s <= gap.from_s < other.until_s for other in gaps) for gap in gaps)
            assert closed_at_once < len(lost) / 2
            assert max(gap.seconds for gap in gaps) < LONG_TTL_S / 2
            assert scenario.diary.ended(stopped_s, nodes=scenario.others(leaving)) == []
            scenario.verify()
            scenario.settle("abc", scenario.cluster.start(leaving))
        scenario.verify()


def test_a_node_that_comes_back_takes_exactly_its_share(tmp_path: Path, rounds: range) -> None:
    """Moves are the minimum, and no other connection of the others is touched."""
    with make_scenario(tmp_path, "abcd") as scenario:
        scenario.start_all()
        for _ in rounds:
            stopped_s = scenario.cluster["d"].terminate()
            assert scenario.cluster["d"].wait(timeout_s=PATIENCE_S) == 0
            scenario.settle("abc", stopped_s)

            started_s = scenario.cluster.start("d")
            scenario.settle("abcd", started_s)
            scenario.witness.watch(1)

            diary = scenario.diary
            moves = diary.moves(started_s)
            assert diary.loads() == dict.fromkeys("abcd", MANY // 4)
            assert len(moves) == MANY // 4
            assert {move.target for move in moves} == {"d"}
            assert {stay.resource for stay in diary.ended(started_s)} == {move.resource for move in moves}
            assert len(diary.opened(started_s)) == MANY // 4
            scenario.verify()


def test_second_sigterm_exits_a_node_that_cannot_hand_over(tmp_path: Path) -> None:
    with make_scenario(tmp_path, resources=30) as scenario:
        scenario.start_all()
        scenario.cluster["b"].freeze()
        scenario.cluster["c"].freeze()

        scenario.cluster["a"].terminate()
        scenario.witness.watch(2.0)  # signals within a second count as one
        assert scenario.cluster["a"].running, "there is no majority to hand over to"
        scenario.cluster["a"].terminate()

        # Without the second one it would go on for `drain_timeout`, 20 s.
        assert scenario.cluster["a"].wait(timeout_s=15) == 128 + signal.SIGTERM
        assert scenario.witness.wait_until(lambda diary: not diary.loads("a")["a"], timeout_s=PATIENCE_S)
