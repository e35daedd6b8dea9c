"""The cluster checks `apply_on_deploy` commands when it applies them, because their proposer's state may be stale."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.nodes import Describe
from pydrm.core.commands.resources import AddConfigured, RemoveConfigured
from pydrm.core.commands.settings import Form, RaiseProtocol
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, define, join, remove


def running(*configs: str, protocol: int = 3) -> Cluster:
    machine = Cluster(checked=False)
    machine.apply(Form("orders", VOTERS[:3], LEASE_TTL_MS))
    for name in "abc":
        machine.apply(replace(join(name, nonce=name, directory=name), protocol=4))
    machine.apply(RaiseProtocol(protocol))
    for number, (name, config) in enumerate(zip("abc", configs, strict=False), 1):
        machine.do(Describe(name, number, ("websocket",), config=config))
    return machine


def test_a_configuration_applies_once_and_can_be_repeated() -> None:
    machine = running("new", "new", "")

    responses = [machine.do(AddConfigured("new", (define("r1"),))) for _ in range(2)]

    assert responses == [Done(created=1), Done(unchanged=1)]


def test_rejected_until_all_nodes_report_the_same_configuration() -> None:
    for machine in (running("new", "new", "old"), running("new", "new")):
        for command in (AddConfigured("new", (define("r1"),)), RemoveConfigured("new", ("r1",))):
            assert machine.do(command) == Rejected(Reason.STALE, "c has another configuration")


def test_a_resource_that_the_app_has_added_meanwhile_is_not_removed() -> None:
    machine = running("new", "new", "new")
    machine.do(add("r1", "r2", if_absent=True))
    machine.do(add("r2"))

    assert machine.do(RemoveConfigured("new", ("r1", "r2"))) == Done(removed=1)


def test_no_digest_is_stored_before_protocol_3() -> None:
    assert running("new", protocol=2).state.capabilities["a"].config == ""


@pytest.mark.parametrize(
    ("protocol", "configs", "answer"),
    [
        (4, ("new", "old", "old"), Rejected(Reason.STALE, "b has another configuration")),
        (4, ("new", "new", "old"), Done(removed=1)),
        (3, ("new", "old", "old"), Done(removed=1)),
    ],
)
def test_voters_without_a_lease_count_unless_they_are_a_minority(
    protocol: int, configs: tuple[str, ...], answer: Done | Rejected
) -> None:
    machine = running(*configs, protocol=protocol)
    machine.do(add("r1", if_absent=True))
    machine.expire("b")
    machine.expire("c")

    assert machine.do(RemoveConfigured("new", ("r1",))) == answer


@pytest.mark.parametrize(("from_config", "removed"), [(True, 1), (False, 0)])
def test_resource_that_was_added_again_during_its_removal_has_its_new_origin(from_config: bool, removed: int) -> None:
    machine = running("new", "new", "new")
    machine.do(add("r1", if_absent=not from_config))
    machine.do(remove("r1"))
    machine.do(add("r1", if_absent=from_config))

    assert machine.do(RemoveConfigured("new", ("r1",))) == Done(removed=removed)
