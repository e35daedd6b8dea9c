"""
The figures of a trial, and the rule that says when one version's are worse than another's.

A figure is *suspect* if its median is worse by more than its metric's tolerance. Noise can cause that, so a suspect row
runs more rounds. The figure is *worse* if it stays suspect, and the two versions' trials hardly overlap.
"""

from statistics import median

import attrs

from benchmarks.compare.rows import Feed
from benchmarks.compare.third_party import Channel

ROUNDS_MIN = 2
ROUNDS_MAX = 5

# Of the 25 pairs in five rounds, 23 must agree. Equal versions do that by chance in 4 of 252 cases (Mann-Whitney).
AGREEING_SHARE = 0.9


@attrs.frozen
class Metric:
    """
    A column of the table. A difference is tolerated up to *share* of the baseline's figure plus *slack*.

    A cost may also grow with the number of messages handled, so that a version isn't marked for doing more work.
    """

    title: str
    share: float
    slack: float
    is_cost: bool = False
    more_is_better: bool = False


HANDLED = Metric("handled", 0.1, 2, more_is_better=True)
LOST = Metric("lost", 0.2, 0)
REPEATED = Metric("repeated", 0.2, 0)
AGE = Metric("age p50", 0.5, 20)
AGE_TAIL = Metric("age p95", 0.5, 50)
REQUESTS = Metric("requests", 0.25, 2, is_cost=True)
LATENCY = Metric("app p95", 0.5, 10)
CPU = Metric("CPU", 0.25, 30, is_cost=True)
MEMORY = Metric("MB", 0.1, 0)

FEED_METRICS = (HANDLED, LOST, REPEATED, AGE, AGE_TAIL, REQUESTS)
APP_METRICS = (LATENCY, CPU, MEMORY)

# A key has the name of a feed, or WHOLE_APP. Times are in milliseconds.
WHOLE_APP = ""
Key = tuple[str, Metric]
Figures = dict[Key, float]


def app_figures(latencies_s: list[float], cpu_s: float, memory_bytes: int) -> Figures:
    return {
        (WHOLE_APP, LATENCY): _percentile(latencies_s, 95) * 1000,
        (WHOLE_APP, CPU): cpu_s * 1000,
        (WHOLE_APP, MEMORY): memory_bytes / 1e6,
    }


def feed_figures(feed: Feed, channels: list[Channel], requests: int) -> Figures:
    """Summarize the records of a feed. A figure that cannot be known is omitted."""
    can_replay = feed.kind not in ("websocket", "redis_pubsub")
    ages_s: list[float] = []
    lost = 0
    for channel in channels:
        first_arrivals = dict(reversed(channel.arrivals))
        ages_s += [at - channel.created_at[number] for number, at in first_arrivals.items()]
        # If the server can replay, the messages after the last handled one still wait there.
        expected = max(first_arrivals, default=-1) + 1 if can_replay else len(channel.created_at)
        lost += expected - len(first_arrivals)
    arrivals = sum(len(channel.arrivals) for channel in channels)
    figures: dict[Metric, float] = {HANDLED: len(ages_s), REPEATED: arrivals - len(ages_s), REQUESTS: requests}
    # A rejected event is retried out of order, perhaps after the trial, so its receiver cannot tell if it is lost.
    may_await_retry = feed.kind == "webhook" and feed.quirk is not None
    if not may_await_retry:
        figures[LOST] = lost
    if ages_s:
        figures[AGE] = _percentile(ages_s, 50) * 1000
        figures[AGE_TAIL] = _percentile(ages_s, 95) * 1000
    return {(feed.name, metric): value for metric, value in figures.items()}


def values_of(trials: list[Figures], key: Key) -> list[float]:
    return [figures[key] for figures in trials if key in figures]


@attrs.frozen
class Comparison:
    """The trials of one row on two versions, from the same rounds."""

    baseline: list[Figures] = attrs.Factory(list)
    subject: list[Figures] = attrs.Factory(list)

    def needs_round(self) -> bool:
        rounds = len(self.subject)
        return rounds < ROUNDS_MIN or (rounds < ROUNDS_MAX and bool(self.suspect()))

    def suspect(self) -> set[Key]:
        shared_keys = set().union(*self.baseline) & set().union(*self.subject)
        return {key for key in shared_keys if self._exceeds_tolerance(key)}

    def worse(self) -> set[Key]:
        return {key for key in self.suspect() if self._is_consistent(key)}

    def _exceeds_tolerance(self, key: Key) -> bool:
        feed, metric = key
        before = median(values_of(self.baseline, key))
        after = median(values_of(self.subject, key))
        if metric.is_cost:
            growth = _handled(self.subject, feed) / max(_handled(self.baseline, feed), 1)
            before *= max(growth, 1)
        return _worsening(metric, before, after) > before * metric.share + metric.slack

    def _is_consistent(self, key: Key) -> bool:
        _, metric = key
        pairs = [
            _worsening(metric, before, after) > 0
            for before in values_of(self.baseline, key)
            for after in values_of(self.subject, key)
        ]
        return sum(pairs) >= AGREEING_SHARE * len(pairs)


def _worsening(metric: Metric, before: float, after: float) -> float:
    return before - after if metric.more_is_better else after - before


def _handled(trials: list[Figures], feed: str) -> float:
    """Return how many messages of *feed* were handled, or of all feeds for `WHOLE_APP`."""
    keys = [(name, metric) for name, metric in trials[0] if metric is HANDLED and feed in (name, WHOLE_APP)]
    return sum(median(values_of(trials, key)) for key in keys)


def _percentile(values: list[float], percent: int) -> float:
    return sorted(values)[len(values) * percent // 100]
