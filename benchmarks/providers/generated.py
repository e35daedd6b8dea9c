"""
Generates a plausible case from a seed.

The weights are a judgement, not a survey of providers. Any change here changes what each seed means.
"""

import math
from dataclasses import replace
from random import Random

from benchmarks.providers.case import LONG_POLL_WAIT_S, Case, Failures, Incident
from tests.scenarios.rate_limits.provider import Bucket, Concurrency, Window


def generate(seed: int) -> Case:
    dice = _Dice(f"case {seed}")
    case = _workload(dice)
    for add in (_add_limit, _add_errors, _add_incident, _add_failing_customers, _add_budget, _add_lingering):
        case = add(dice, case)
    return replace(case, port=dice.pick({80: 3, 8080: 1}), seed=seed)


class _Dice(Random):
    def pick[T](self, weights: dict[T, int]) -> T:
        return self.choices(list(weights), list(weights.values()))[0]

    def log_uniform(self, low: float, high: float) -> int:
        return round(math.exp(self.uniform(math.log(low), math.log(high))))


def _workload(dice: _Dice) -> Case:
    kind = dice.pick({"websocket": 35, "poll": 30, "long-poll": 15, "webhook": 20})
    count = dice.log_uniform(10, 300 if kind in ("websocket", "poll") else 150)
    every_s = {
        "websocket": [0, 300, 1800],
        "poll": [one for one in (2, 5, 10, 30, 60) if count / one <= 8],
        "long-poll": [30, 300],
        "webhook": [round(count / per_s) for per_s in (0.3, 1, 2)],
    }
    return Case(
        kind,
        count,
        nodes=dice.pick({3: 2, 5: 1}),
        every_s=dice.choice(every_s[kind]),
        credentials="url" if kind == "webhook" else dice.choice(["shared", "header", "url"]),
        event=dice.pick({"drain": 1, "steady": 3, "start": 2, "crash": 2, "deploy": 2}),
        latency_s=dice.choice([0.05, 0.15, 0.4]),
        is_chatty=kind == "websocket" and dice.random() < 0.5,
    )


def _add_limit(dice: _Dice, case: Case) -> Case:
    algorithm = dice.pick({None: 30, Bucket: 35, Window: 25, Concurrency: 10})
    if algorithm is None:
        return case
    scope = dice.pick({"all": 3, "node": case.kind != "webhook", "customer": 2 * (case.credentials != "shared")})
    per_s = _sufficient_rate(dice, case, scope)
    burst_s, window_s = dice.pick({0: 1, 1: 2, 2: 2, 10: 2}), dice.choice([1, 10, 60])
    limits = {
        Bucket: Bucket(per_s, burst=max(1, per_s * burst_s)),
        Window: Window(per_s * window_s, window_s),
        Concurrency: Concurrency(max(dice.choice([2, 5, 10]), math.ceil(per_s * case.latency_s))),
    }
    rejection = dice.pick({429: 75, 503: 17, "reset": 4, "timeout": 4})
    return replace(
        case,
        limit=limits[algorithm],
        scope=scope,
        rejection=rejection,
        retry_after=dice.pick({0: 50, "exact": 38, 5: 6, 30: 6}) if rejection in (429, 503) else 0,
        ban_after=dice.pick({0: 85, 100: 10, 300: 5}),
    )


def _sufficient_rate(dice: _Dice, case: Case, scope: str) -> int:
    """Return a rate per second above the ordinary demand of *scope*, even while one node is down."""
    if scope == "customer":
        return dice.choice([1, 2, 5])
    if case.kind == "websocket":
        return dice.choice([one for one in (1, 2, 5, 10, 20, 50) if case.count / one <= 120])
    every_s = case.every_s
    if case.kind == "long-poll":
        # The mean time until the next event or the end of the wait, whichever is first.
        every_s *= 1 - math.exp(-LONG_POLL_WAIT_S / every_s)
    demand = case.count / every_s / (case.nodes - 1 if scope == "node" else 1)
    return math.ceil(demand * dice.choice([1.25, 1.5, 2, 3, 5, 10]))


def _add_errors(dice: _Dice, case: Case) -> Case:
    if share := dice.pick({0: 60, 0.01: 15, 0.03: 10, 0.1: 10, 0.2: 5}):
        return replace(case, errors=Failures(share, dice.choice([500, 502, 503, 429, "reset", "timeout"])))
    return case


def _add_incident(dice: _Dice, case: Case) -> Case:
    is_connected = case.kind in ("websocket", "long-poll")
    match dice.pick({None: 40, "outage": 35, "brownout": 10, "disconnect": 25 * is_connected}):
        case "outage":
            # Only small apps get long outages, which keeps runs cheap.
            longest_s = min(3600, 40_000 / case.count)
            if case.kind == "webhook":
                longest_s = min(longest_s, 600 * case.every_s / case.count)
            status = dice.pick({503: 3, 502: 2, 500: 1, "refused": 2, "timeout": 2})
            incident = Incident("outage", dice.log_uniform(5, longest_s), status)
        case "brownout":
            incident = Incident("brownout", dice.log_uniform(20, 200), dice.choice([500, 502, 503, 429, "timeout"]))
        case "disconnect":
            incident = Incident("outage", 0, "reset")
        case _:
            incident = None
    return replace(case, incident=incident)


def _add_failing_customers(dice: _Dice, case: Case) -> Case:
    if case.credentials != "shared" and (share := dice.pick({0: 50, 0.02: 15, 0.05: 15, 0.1: 12, 0.25: 8})):
        response = dice.pick({(401, 0): 3, (403, 0): 1, (500, 0): 1, (429, 0): 2, (429, 60): 1, (429, 3600): 1})
        return replace(case, failing=Failures(share, *response))
    return case


def _add_budget(dice: _Dice, case: Case) -> Case:
    """Give some apps a group per customer, or a budget just below a rate that all their requests share."""
    budget = dice.pick({None: 5, "host": 4, "customer": case.credentials != "shared"})
    match budget, case.scope, case.limit:
        case "customer", _, _:
            return replace(case, has_own_groups=True)
        case "host", "all", Bucket(per_s):
            return replace(case, budget=round(0.9 * per_s, 1))
        case "host", "all", Window(requests, seconds):
            return replace(case, budget=round(0.9 * requests / seconds, 1))
    return case


def _add_lingering(dice: _Dice, case: Case) -> Case:
    if case.kind == "websocket" and (linger_s := dice.pick({0: 8, 0.3: 1, 1: 1})):
        return replace(case, linger_s=linger_s, released_s=dice.pick({0: 2, linger_s + 0.2: 1}))
    return case
