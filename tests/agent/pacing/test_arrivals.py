from random import Random

from pydrm.agent.pacing.arrivals import PROBE_FIRST_S, SIZE_FIRST, SIZE_MIN, Arrivals
from pydrm.agent.pacing.opens import WAIT_MAX_S

HOST = ("example.com", "example.com")


def queued(*, closed=0, closed_at=HOST):
    arrivals = Arrivals(Random(1))
    for number in range(100):
        arrivals.queue((f"r{number}", 0), number, HOST, expects_limit=True)
    for number in range(closed):
        arrivals.rejected((f"closed{number}", 0), closed_at, 0.0)
    return arrivals


def connect(arrivals, now):
    keys = [key for key, _, _ in arrivals.admit(now)]
    for key in keys:
        arrivals.ready(key, now)
    return keys


def open_round(arrivals, now):
    keys = connect(arrivals, now)
    for key in keys:
        arrivals.settled(key, now)
    return len(keys)


def test_window_doubles_and_is_forgotten_at_the_end():
    arrivals = queued()

    assert [open_round(arrivals, 0.0) for _ in range(4)] == [8, 16, 32, 44]
    assert not (arrivals.any_wait or arrivals._windows)


def test_closed_connections_occupy_the_window_until_they_open():
    arrivals = queued(closed=SIZE_MIN)
    assert connect(arrivals, 0.0) == []

    arrivals.settled(("closed0", 0), 0.0)

    assert len(connect(arrivals, 0.0)) == 1


def test_other_group_does_not_occupy_the_window():
    assert len(connect(queued(closed=20, closed_at=("example.com", "customer")), 0.0)) == SIZE_FIRST


def test_closed_connections_are_ignored_once_a_probe_opens():
    arrivals = queued(closed=20)
    assert open_round(arrivals, PROBE_FIRST_S) == 1

    arrivals.rejected(("closed0", 0), HOST, PROBE_FIRST_S)

    assert open_round(arrivals, PROBE_FIRST_S) == SIZE_MIN + 1


def test_queue_is_shuffled_for_a_probe():
    arrivals = queued(closed=20)
    open_round(arrivals, PROBE_FIRST_S)

    tokens = [token for _, token, _ in arrivals.admit(PROBE_FIRST_S)]

    assert max(tokens) > 20


def test_hanging_attempts_lose_their_places():
    arrivals = queued()

    assert [len(connect(arrivals, now)) for now in (0.0, 1.0, WAIT_MAX_S)] == [SIZE_FIRST, 0, SIZE_FIRST]
