"""The history entry of a cluster that its replicas have formed or recovered."""

from msgspec.structs import replace

from pydrm.core.commands.settings import NoteFounding, RaiseProtocol
from pydrm.core.state.responses import Reason
from pydrm.manager.views.history import history_of
from tests.core.build import VOTERS, Cluster, cluster, join, rejected, through_bytes


def upgraded() -> Cluster:
    machine = cluster()
    for voter in VOTERS:
        machine.do(replace(join(voter.name), protocol=4))
    machine.do(RaiseProtocol(4))
    return machine


def test_bootstrap_is_recorded_once_and_survives_a_snapshot():
    machine = upgraded()
    id = machine.state.settings.cluster_id

    machine.apply(NoteFounding(id, recovered=True))
    machine.apply(NoteFounding(id, recovered=True))

    [entry] = history_of(through_bytes(machine.state))
    assert (entry["id"], entry["happened"], entry["detail"]) == ("", "recovered", id)


def test_bootstrap_of_another_cluster_is_rejected():
    machine = upgraded()

    assert rejected(machine.apply(NoteFounding("other", recovered=False))) is Reason.STALE
