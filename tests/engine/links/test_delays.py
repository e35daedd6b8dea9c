from pydrm.engine.links.delays import Delays
from pydrm.engine.links.frames import Ping

TTL_S = 3.0


def linked(peers: str) -> Delays:
    delays = Delays(lambda peer, ping: None)
    for peer in peers:
        assert not delays.receive(peer, Ping(-1.0, is_reply=True), 0.0)
    return delays


def is_slow(delays: Delays, leader: str, *, fast: str, at: float, voters: str = "abc") -> bool:
    delays.clear()
    delays.measure(at, voters, TTL_S)
    for peer in fast:
        assert delays.receive(peer, Ping(at, is_reply=True), at + 0.001)
    return delays.slow_leader(leader, at + 0.5, len(voters), TTL_S) == leader


def test_an_unanswered_ping_counts_until_a_later_one_is_answered():
    delays = linked("b")
    delays.measure(1.0, "abc", TTL_S)
    delays.measure(3.0, "abc", TTL_S)
    assert delays.to("b", 3.0) == 2.0

    delays.receive("b", Ping(3.0, is_reply=True), 3.25)

    assert delays.to("b", 4.0) == 0.25


def test_a_release_that_never_replies_is_not_slow_even_after_a_rollback():
    delays = linked("b")
    delays.unlinked("b")

    delays.measure(1.0, "abc", TTL_S)

    assert delays.to("b", 9.0) == delays.to("c", 9.0) == 0.0


def test_a_leader_is_slow_only_beside_a_fast_quorum():
    delays = linked("bcde")

    assert not is_slow(delays, "b", fast="c", at=1.0, voters="abcde")
    assert is_slow(delays, "b", fast="cd", at=2.0, voters="abcde")


def test_the_next_leader_is_not_slow_for_a_minute():
    delays = linked("bc")

    assert is_slow(delays, "b", fast="c", at=1.0)
    assert not is_slow(delays, "c", fast="b", at=60.0)
    assert is_slow(delays, "c", fast="b", at=62.0)


def test_two_of_five_leaders_can_be_slow_within_a_minute():
    delays = linked("bcde")

    assert is_slow(delays, "b", fast="de", at=1.0, voters="abcde")
    assert is_slow(delays, "c", fast="de", at=2.0, voters="abcde")
    assert not is_slow(delays, "d", fast="bce", at=3.0, voters="abcde")


def test_a_reply_is_recognized_once_even_after_the_measurement_has_ended():
    """As samples of `Neighbours`, a burst of late replies would lengthen the election timeouts."""
    delays = linked("b")
    delays.measure(1.0, "abc", TTL_S)
    delays.clear()

    assert [delays.receive("b", Ping(1.0, is_reply=True), 3.0) for _ in range(2)] == [True, False]
    assert delays.to("b", 3.0) == 0.0
