"""`StaleDisks`: which Hellos show that a voter runs on an old copy of its data directory."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from pydrm.core.codec import encode_entry, encode_request
from pydrm.core.commands.request import Request
from pydrm.core.commands.settings import ConfirmLog, RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.state import State
from pydrm.engine.disk.entries import NO_OP, REGULAR
from pydrm.engine.disk.journal import Journal
from pydrm.engine.links.frames import Hello
from pydrm.engine.membership.stale_disks import StaleDisks
from tests.core.build import VOTERS, cluster, join


def a_confirmed(index: int) -> State:
    machine = cluster()
    for voter in VOTERS:
        machine.apply(replace(join(voter.name, nonce=voter.name), protocol=PROTOCOL))
    machine.do(RaiseProtocol(PROTOCOL))
    machine.do(ConfirmLog("a", "replica-a", "former process", index))
    return machine.state


def hello(state: State, node: str, **more: int | str) -> Hello:
    assert state.settings is not None
    fields = {"replica_id": f"replica-{node}", "nonce": "process", **more}
    return Hello(1, "c", node, "voter", cluster_id=state.settings.cluster_id, boot=2, address="", voters=(), **fields)


@pytest.mark.parametrize(
    ("log_end", "refused"),
    [(6, True), (7, False), (-1, False)],  # -1: a former version of pydrm, which does not say it
)
def test_voter_with_a_log_shorter_than_it_confirmed_is_rejected(log_end: int, refused: bool):
    state = a_confirmed(7)

    rejection_reason = StaleDisks(hello(state, "b"), state).rejection_reason(hello(state, "a", log_end=log_end))

    assert rejection_reason.startswith("a runs on an old copy of its data directory") is refused
    assert bool(rejection_reason) is refused


def test_confirmation_by_the_same_process_is_not_evidence_of_a_stale_disk():
    """Its confirmation may have overtaken its Hello."""
    state = a_confirmed(7)

    theirs = hello(state, "a", log_end=6, nonce="former process")

    assert StaleDisks(hello(state, "b"), state).rejection_reason(theirs) == ""


def test_uncommitted_confirmation_after_a_no_op_counts():
    state, journal = a_confirmed(7), Journal()
    confirmation = ConfirmLog("a", "replica-a", "former process", 9)
    journal.add(NO_OP, 1, 0)
    journal.add(NO_OP, 2, 1)
    journal.add(REGULAR + encode_entry([encode_request(Request(confirmation))]), 3, 1)
    disks = StaleDisks(hello(state, "b"), state)

    disks.read(journal)

    assert "a had entry 9" in disks.rejection_reason(hello(state, "a", log_end=8))


def test_identical_replica_on_an_old_copy_needs_no_command():
    state = a_confirmed(7)

    disks = StaleDisks(hello(state, "b", voters_wanted=3), state)

    assert disks.rejection_reason(hello(state, "a", log_end=6)).endswith("has to start afresh")
