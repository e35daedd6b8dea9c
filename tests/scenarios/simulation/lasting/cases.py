"""Derives a cluster and a lasting fault from a seed."""

from random import Random

import attrs

_SLOWNESS = ("growing", "sudden", "narrow", "lossy", "apply")
_ONE = ("leader", "follower")

# Who has which fault, and what an operator does meanwhile. Consecutive seeds go through a profile's rows.
PROFILES = {
    "slow": [
        *((who, fault, "") for fault in _SLOWNESS for who in (*_ONE, "all")),
        ("worker", "growing", ""),
        ("worker", "narrow", ""),
        ("leader", "growing", ""),
        ("all", "disk", ""),
        ("all", "growing", ""),
    ],
    "broken": [(who, fault, "") for fault in ("cut", "partial", "flapping", "disk") for who in _ONE],
    "operated": [
        (who, "growing", action) for action in ("stop", "restart", "restart_leader", "deploy") for who in _ONE
    ],
}


@attrs.frozen(kw_only=True)
class Case:
    """
    Attributes:
        who: "leader", "follower", "worker" or "all".
        fault: See `faults`.
        action: See `Run`.
        two: Whether a second voter of five has the fault.
        way: The direction of the affected traffic: "in", "out" or "both".
        size: The severity, from 0 to 1.
        young: Whether the cluster is in its first minute, in which each join rebalances at once.
    """

    seed: int = 1
    who: str
    fault: str
    action: str = ""
    ttl: float = 3
    voters: int = 3
    two: bool = False
    way: str = "both"
    size: float = 0.6
    jitter: float = 0.02
    identical: bool = False
    fast_takeover: bool = False
    guarded: bool = True
    young: bool = False


def case_of(profile: str, seed: int) -> Case:
    random = Random(seed)
    who, fault, action = PROFILES[profile][seed % len(PROFILES[profile])]
    ttl, voters = random.choice([2, 3, 3, 3, 5]), random.choice([3, 3, 3, 5])
    return Case(
        seed=seed,
        who=who,
        fault=fault,
        action=action,
        ttl=ttl,
        voters=voters,
        two=voters == 5 and random.random() < 0.5,
        way=random.choice(["in", "out", "both"]),
        size=round(random.random(), 2),
        jitter=random.choice([0.02, 0.2]),
        identical=random.random() < 0.3,
        fast_takeover=random.random() < 0.3,
        guarded=random.random() < 0.7,
        young=random.random() < 0.3,
    )
