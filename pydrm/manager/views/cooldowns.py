"""How much longer a third party's cooldowns last."""

from collections.abc import Iterable
from operator import itemgetter

from pydrm.core.decide.timeline import Ages
from pydrm.core.state.records.budgets import Cooldown
from pydrm.results import HoldbackRow


def last_to_end(cooldowns: Iterable[Cooldown], ages: Ages) -> HoldbackRow | None:
    """Return the time left and the reason of the cooldown that ends last, or None if there is none."""
    rows: list[HoldbackRow] = [
        {"seconds": round(max(one.duration_ms / 1000 - ages.age_s(one.number), 0.0), 3), "reason": one.reason}
        for one in cooldowns
    ]
    return max(rows, key=itemgetter("seconds"), default=None)
