"""The limits on concurrent opens, against model servers in virtual time."""

import heapq
import math
from collections import Counter, OrderedDict
from itertools import count

import pytest

from pydrm.agent.pacing.opens import IDLE_LIMITS_MAX, OWN_QUEUE, Limit, Opens

LEAST = 64
TIMEOUT_S = 10.0


class Server:
    """Accepts after *delay_s*. Attempts beyond *per_s* queue, and those beyond *at_once* are rejected."""

    def __init__(self, delay_s, per_s=math.inf, at_once=math.inf):
        self.delay_s, self.per_s, self.at_once = delay_s, per_s, at_once
        self.free_at = self.last_open = 0.0
        self.connecting = self.peak = self.failures = 0

    def accept(self, now):
        """Return when the attempt ends, and whether it succeeds."""
        self.connecting += 1
        self.peak = max(self.peak, self.connecting)
        if self.connecting > self.at_once:
            return now + self.delay_s, False
        self.free_at = max(self.free_at, now) + 1 / self.per_s
        done = self.free_at + self.delay_s
        return min(done, now + TIMEOUT_S), done <= now + TIMEOUT_S


class Nodes:
    def __init__(self, size=1):
        self.all = [Opens(LEAST) for _ in range(size)]
        self.now = 0.0
        self._tokens = count()
        self._servers = {}

    def queue(self, server, resources, host="example.com"):
        for opens in self.all:
            for number in range(resources):
                token = next(self._tokens)
                self._servers[token] = server
                opens.queue((f"r{token}", 0), token, host.format(number))

    def run(self, *, lags=False):
        """Return how long it takes until every first attempt has ended."""
        began, ends = self.now, []
        while ends or any(opens.any_wait for opens in self.all):
            while ends and ends[0][0] <= self.now:
                _, token, is_open, opens = heapq.heappop(ends)
                server = self._servers[token]
                server.connecting -= 1
                server.failures += not is_open
                server.last_open = self.now - began
                opens.settled(token, self.now, is_open=is_open)
            for opens in self.all:
                opens.update(self.now, lags=lags)
                while (turn := opens.next(self.now)) is not None:
                    opens.started(turn[1], self.now)
                    at, is_open = self._servers[turn[1]].accept(self.now)
                    heapq.heappush(ends, (at, turn[1], is_open, opens))
            self.now += 0.01
        assert [opens.in_flight for opens in self.all] == [0] * len(self.all)
        return self.now - began


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("host", ["example.com", "customer{}.example.com"])
@pytest.mark.parametrize("delay_s", [0.5, 2.0])
def test_failover_to_a_slow_server_takes_about_one_round(delay_s, host):
    nodes, server = Nodes(), Server(delay_s)
    nodes.queue(server, 3333, host)
    start_s = nodes.run()

    nodes.queue(server, 1667, host)

    assert start_s < 3 + 5 * delay_s
    assert nodes.run() < delay_s + 1.5


@pytest.mark.slow
@pytest.mark.parametrize("host", ["example.com", "customer{}.example.com"])
@pytest.mark.parametrize("delay_s", [0.01, 0.5, 2.0])
def test_server_that_accepts_100_per_second_sees_no_timeouts_from_three_nodes(delay_s, host):
    nodes, server = Nodes(3), Server(delay_s, per_s=100)

    for _ in range(3):
        nodes.queue(server, 1000, host)
        assert nodes.run() < 30 + delay_s + 2

    assert server.failures == 0


@pytest.mark.parametrize(("failures", "grows"), [(1, True), (10, False)])
def test_fast_attempt_raises_the_limit_only_if_few_others_fail(failures, grows):
    limit = Limit(LEAST)
    for _ in range(failures):
        limit.failed()

    limit.succeeded(0.5, load=LEAST)

    assert limit.has_capacity(OrderedDict.fromkeys(range(LEAST), 0.0), now=0.0) is grows


def test_limit_shrinks_when_the_server_rejects_attempts():
    nodes, server = Nodes(), Server(0.5)
    nodes.queue(server, 3000)
    nodes.run()
    server.at_once = 0
    nodes.queue(server, 100)
    nodes.run()

    server.peak = 0
    nodes.queue(server, 500)
    nodes.run()

    assert server.peak == LEAST


def test_hanging_server_neither_holds_up_nor_inflates_another():
    alone, beside = Server(0.02, per_s=500), Server(0.02, per_s=500)
    nodes = Nodes()
    nodes.queue(alone, 500)
    nodes.run()

    nodes = Nodes()
    nodes.queue(Server(math.inf), 500, "hanging.example")
    nodes.queue(Server(2.0), 3000, "slow.example")
    nodes.queue(beside, 500)
    nodes.run()

    assert beside.last_open <= alone.last_open + 0.05
    assert beside.peak <= 1.5 * alone.peak


def test_handlers_that_never_open_lose_their_slots():
    nodes = Nodes()
    nodes.queue(Server(math.inf), 5 * LEAST)

    assert nodes.run() < TIMEOUT_S + 5


def test_lagging_event_loop_limits_all_third_parties_together():
    nodes, server = Nodes(), Server(0.5)
    for host in "abcd":
        nodes.queue(server, 500, host)

    nodes.run(lags=True)

    assert server.peak == LEAST


def test_third_parties_take_turns():
    opens = Opens(LEAST)
    for token in range(200):
        opens.queue(("ab"[token // 100], 0), token, "ab"[token // 100])
    opens.update(0.0, lags=False)

    assert Counter(opens.next(0.0)[0][0] for _ in range(10)) == {"a": 5, "b": 5}


@pytest.mark.slow
def test_departed_third_parties_are_forgotten():
    nodes = Nodes()
    for number in range(2 * IDLE_LIMITS_MAX):
        nodes.queue(Server(0.0), OWN_QUEUE, f"host{number}")
        nodes.run()

    (opens,) = nodes.all
    assert len(opens._own) <= IDLE_LIMITS_MAX + 2
    assert not (opens._queue_of or opens._few or opens._third_party_of or opens._started)
