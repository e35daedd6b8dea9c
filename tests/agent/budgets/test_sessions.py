"""When the warnings about `sessions_per_day` are logged."""

import pytest

from pydrm.agent.budgets.sessions import SessionWarnings
from pydrm.core.state.records.budgets import Budget


def used(sessions, limit=15):
    return Budget("shop", sessions_per_day=limit, sessions=(1, sessions - 1))


CASES = {
    "below the mark": ([used(11)], []),
    "at the mark": ([used(12)], ["low"]),
    "no limit": ([Budget("shop", connections=1), None], []),
    "each only once": ([used(12), used(14), used(15), used(15)], ["low", "used"]),
    "lowered limit": ([used(5), used(5, limit=3)], ["used"]),
    "a few expire": ([used(15), used(13), used(15)], ["used", "used"]),
    "raised limit": ([used(15), used(15, limit=30), used(24, limit=30)], ["used", "end", "low"]),
    "removed budget": ([used(15), None, used(15)], ["used", "used"]),
    "another group": ([used(15), Budget("bank"), used(15)], ["used"]),
}


@pytest.mark.parametrize(("budgets", "expected"), CASES.values(), ids=CASES)
def test_warnings(budgets, expected, caplog):
    warnings = SessionWarnings()

    for budget in budgets:
        warnings.changed(budget.group if budget else "shop", budget)

    assert [
        "end" if "enough sessions again" in record.message else record.event_name.removeprefix("budget.sessions_")
        for record in caplog.records
    ] == expected
