"""Reports of a holder's consecutive failures."""

from pydrm.core.commands.handles import HandleReport, Report
from pydrm.core.state.records.assignments import Condition


def report(built, streak, condition=Condition.RETRYING, id="r", claim=None):
    claim = claim or built.claim(id)
    return built.apply(
        Report(claim.node, claim.incarnation, (HandleReport(id, 0, claim.token, condition, streak=streak),))
    )
