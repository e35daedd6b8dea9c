"""The table of waiting messages that are on their way to a next holder."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.handles import HandleReport, HandOverMessages, Report, TakeMessages
from pydrm.core.commands.request import RequestId
from pydrm.core.commands.resources import AddResources, Move, PauseResources, SetCheckpoint
from pydrm.core.commands.settings import EndRecovery
from pydrm.core.decide import message_handover
from pydrm.core.decide.message_handover import EXPIRY_MS
from pydrm.core.decide.recovery import taken_over
from pydrm.core.protocol_history import Since
from pydrm.core.sections import Section
from pydrm.core.snapshot import take
from pydrm.core.state.changes import Cause
from pydrm.core.state.history import Happened
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.message_chunks import PackedMessages
from pydrm.core.state.responses import Done, Reason
from pydrm.core.state.state import evolve
from tests.core.build import add, define, rejected, remove, through_bytes
from tests.core.timed_cluster import timed_cluster

ENDINGS = {
    "edit": (AddResources((define("feed", "ws://bob"),)), Cause.UPDATED),
    "overlap": (add("feed", overlap=True), Cause.UPDATED),
    "checkpoint": (SetCheckpoint("feed", b"41"), Cause.UPDATED),
    "pause": (PauseResources(("feed",), "stop"), Cause.SUSPENDED),
    "removal": (remove("feed"), Cause.REMOVED),
}


def held(protocol=Since.MESSAGE_HANDOVER):
    machine = timed_cluster(2, protocol=protocol)
    machine.do(add("feed", "other"))
    return machine


def hand_over(machine, *counts, resource="feed", size=6):
    chunks = tuple(PackedMessages(count, bytes(size)) for count in counts)
    return HandOverMessages(resource, machine.token(resource), machine.wall_ms, chunks)


def move(machine):
    machine.do(Move("feed", "b" if machine.holder("feed") == "a" else "a"))
    machine.settle()


def waiting(machine):
    return [chunk.messages.count for chunk in machine.state.message_chunks.of("feed")]


def losses(machine):
    return [(row.cause, row.detail) for row in machine.state.history.of("feed") if row.happened is Happened.LOST]


def test_next_holder_takes_the_chunks_in_order_and_once():
    machine = held()
    machine.do(hand_over(machine, 3, 1))
    machine.do(hand_over(machine, 2))
    move(machine)
    assert waiting(machine) == [3, 1, 2]

    command = TakeMessages("feed", machine.token("feed"), machine.wall_ms)

    assert [machine.do(command), machine.do(command)] == [Done(removed=6), Done()]
    assert (waiting(machine), losses(machine), machine.state.message_chunks.size) == ([], [], 0)


def test_repeated_request_adds_its_messages_once():
    machine = held()
    request = RequestId("a", machine.incarnation("a"), 1, 0)

    for _ in range(2):
        machine.do(hand_over(machine, 3), request)

    assert waiting(machine) == [3]


@pytest.mark.parametrize("ending", ENDINGS)
def test_ending_drops_the_messages_and_rejects_more(ending):
    machine = held()
    machine.do(hand_over(machine, 3, 4))
    late = hand_over(machine, 1)
    command, cause = ENDINGS[ending]

    machine.do(command)

    assert rejected(machine.apply(late)) is Reason.STALE
    assert (waiting(machine), losses(machine)) == ([], [(cause, "7")])


def test_new_weight_keeps_the_messages():
    machine = held()
    machine.do(hand_over(machine, 3))

    machine.do(add("feed", weight=2))

    assert waiting(machine) == [3]


def test_force_released_holder_neither_hands_over_nor_takes():
    machine = held()
    machine.do(hand_over(machine, 3))
    late = [hand_over(machine, 1), TakeMessages("feed", machine.token("feed"), machine.wall_ms)]

    machine.force("feed")

    assert [rejected(machine.apply(command)) for command in late] == [Reason.STALE] * 2
    assert waiting(machine) == [3]


def test_renewal_expires_the_messages_after_ten_minutes():
    machine = held()
    machine.do(hand_over(machine, 3))

    machine.wall_ms += EXPIRY_MS - 1
    machine.tell_time()
    assert waiting(machine) == [3]
    machine.wall_ms += 1
    machine.tell_time()

    assert (waiting(machine), losses(machine)) == ([], [(Cause.EXPIRED, "3")])


@pytest.mark.parametrize("offset_ms", [EXPIRY_MS, -EXPIRY_MS])
def test_holder_with_a_distant_time_gets_no_messages(offset_ms):
    """The cluster was stopped, and has had no renewal since. Or the previous holder's clock was wrong."""
    machine = held()
    machine.do(hand_over(machine, 3))

    response = machine.do(TakeMessages("feed", machine.token("feed"), machine.wall_ms + offset_ms))

    assert (response, waiting(machine), losses(machine)) == (Done(), [], [(Cause.EXPIRED, "3")])


def test_recovery_drops_the_messages_before_anybody_takes_them():
    machine = held()
    machine.do(hand_over(machine, 3))
    evolve(machine.state, taken_over(machine.state, machine.state.settings.voters[0], "new", wall_us=0))

    assert rejected(machine.apply(TakeMessages("feed", machine.token("feed"), machine.wall_ms))) is Reason.STALE
    machine.do(EndRecovery("new"))

    assert (waiting(machine), losses(machine)) == ([], [(Cause.NO_QUORUM, "3")])


def test_one_resource_cannot_fill_the_table(monkeypatch):
    monkeypatch.setattr(message_handover, "RESOURCE_BYTES_MAX", 20_000)
    monkeypatch.setattr(message_handover, "TABLE_BYTES_MAX", 30_000)
    machine = held()
    resources = ["feed", "feed", "feed", "other", "other"]

    results = [rejected(machine.apply(hand_over(machine, 1, resource=id, size=9000))) for id in resources]

    assert results == [None, None, Reason.FULL, None, Reason.FULL]
    assert waiting(machine) == [1, 1]


def test_empty_chunk_is_rejected():
    machine = held()

    assert rejected(machine.apply(hand_over(machine, 1, 0))) is Reason.INVALID


def test_snapshot_and_digest_have_the_chunks():
    machine = held()
    assert Section.MESSAGE_CHUNKS not in take(machine.state).head.counts
    machine.do(hand_over(machine, 3, 1))

    restored = through_bytes(machine.state)

    assert restored.message_chunks.values() == machine.state.message_chunks.values()
    assert (restored.digest, restored.message_chunks.size) == (machine.digest, machine.state.message_chunks.size)
    restored.message_chunks.drop_group("feed")
    assert restored.digest != machine.digest


def test_protocol_10_stores_nothing_new():
    machine = held(protocol=Since.WAITING_MESSAGES)
    holder = machine.claim("feed")
    report = HandleReport("feed", 0, holder.token, Condition.OPENING, hands_over_messages=True)

    machine.do(Report(holder.node, holder.incarnation, (report,)))

    assert rejected(machine.apply(hand_over(machine, 1))) is Reason.UNSUPPORTED
    assert machine.claim("feed") == replace(holder, hands_over_messages=False)
