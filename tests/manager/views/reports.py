"""Reports a resource's condition, as its holder would."""

from pydrm.core.commands.handles import HandleReport, Report
from pydrm.core.state.records.assignments import Condition
from tests.core.build import Cluster


def reported(built: Cluster, resource: str, condition: Condition) -> None:
    claim = built.claim(resource)
    report = HandleReport(resource, 0, claim.token, condition)
    built.apply(Report(claim.node, claim.incarnation, (report,)))
