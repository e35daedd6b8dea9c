"""How requests become log entries: priority, batching, and commands that need their own entry."""

import math

import pytest

from pydrm.core.codec import decode_entry, encode_request, published_topic
from pydrm.core.commands.event_store import Publish
from pydrm.core.commands.nodes import Join, Renew
from pydrm.core.commands.request import Request, RequestId
from pydrm.core.commands.resources import RemoveResources
from pydrm.core.commands.settings import AddVoter, ConfirmLog
from pydrm.engine.requests import submitter
from pydrm.engine.requests.submitter import Batches

RENEW = Renew("b", 2, 7, 2000)
OTHER_RENEW = Renew("c", 3, 9, 2000)
JOIN = Join("d", "nonce", 0, 2000)


def asked(sequence: int, *, size: int = 1) -> Request:
    return Request(RemoveResources(("x" * size,)), RequestId("b", 2, sequence, 1))


def entries(from_: Batches, now: float = 0.0, *, leads: bool = True, backlog: int = 0) -> list[list[Request]]:
    due = from_.due(now, leads=leads, backlog=backlog, lease_ttl_s=2.0)
    return [decode_entry(entry) for entry in due]


def test_requests_share_an_entry():
    batches = Batches()
    batches.add([encode_request(asked(1)), encode_request(asked(2))])

    assert entries(batches) == [[asked(1), asked(2)]]
    assert entries(batches) == []


def test_an_entry_is_closed_before_it_would_be_too_long():
    """A single request may fill an entry; it is never split."""
    large = submitter._ENTRY_BYTES_TARGET
    made = Batches()
    made.add([encode_request(asked(1)), encode_request(asked(2, size=large)), encode_request(asked(3))])

    assert entries(made) == [[asked(1)], [asked(2, size=large)], [asked(3)]]


def test_entries_in_flight_are_bounded():
    """Entries that are not applied yet count, and so do those that this tick has made already."""
    large = submitter._ENTRY_BYTES_TARGET
    made = Batches()
    made.add([encode_request(asked(number, size=large)) for number in range(10)])

    assert len(entries(made)) == 4
    assert len(entries(made, backlog=3)) == 1
    assert entries(made, backlog=4) == []


def test_leader_batches_requests_while_an_entry_is_in_flight():
    """Each entry costs every node a tick and a write, however little is in it."""
    made = Batches()
    made.add([encode_request(asked(1))])
    assert entries(made, now=10.0, backlog=1) == []
    assert 10.0 < made.next_at < 10.05
    made.add([encode_request(asked(2))])

    assert entries(made, now=10.001) == [[asked(1), asked(2)]]


def test_batching_delay_is_short():
    """An entry can be in flight for a long time if the nodes are far apart."""
    made = Batches()
    made.add([encode_request(asked(1))])
    entries(made, now=10.0, backlog=1)

    assert entries(made, now=made.next_at, backlog=1) == [[asked(1)]]


def test_full_entries_and_follower_requests_are_not_delayed():
    large = asked(1, size=submitter._ENTRY_BYTES_TARGET)
    leads, follows = Batches(), Batches()
    leads.add([encode_request(large)])
    follows.add([encode_request(asked(1))])

    assert entries(leads, backlog=1) == [[large]]
    assert entries(follows, backlog=1, leads=False) == [[asked(1)]]


def test_lease_requests_bypass_the_backlog():
    made = Batches()
    made.add([encode_request(asked(1))])
    made.add_urgent(encode_request(Request(JOIN)))

    assert entries(made, backlog=4) == [[Request(JOIN)]]


def test_a_node_that_does_not_lead_sends_its_renewal_at_once():
    """Only the leader collects renewals."""
    made = Batches()
    made.add_urgent(encode_request(Request(RENEW)))

    assert entries(made, leads=False) == [[Request(RENEW)]]


def test_a_leader_gathers_renewals_for_a_twentieth_of_the_ttl():
    """Fifty nodes do not make fifty entries."""
    made = Batches()
    made.add_urgent(encode_request(Request(RENEW)))
    assert entries(made, now=10.0) == []
    made.add_forwarded([encode_request(Request(OTHER_RENEW))])
    assert entries(made, now=10.09) == []

    assert entries(made, now=10.11) == [[Request(RENEW), Request(OTHER_RENEW)]]
    assert entries(made, now=10.3) == []


def test_batch_is_sent_once_all_nodes_have_renewed():
    """A confirmation of the log is no renewal of another node."""
    made, confirmation = Batches(), ConfirmLog("b", "replica", "nonce", 7)
    made.add_forwarded([encode_request(Request(RENEW)), encode_request(Request(confirmation))])
    assert made.due(10.0, leads=True, backlog=0, lease_ttl_s=2.0, nodes=2) == []
    made.add_forwarded([encode_request(Request(OTHER_RENEW))])

    [entry] = made.due(10.0, leads=True, backlog=0, lease_ttl_s=2.0, nodes=2)

    assert decode_entry(entry) == [Request(RENEW), Request(confirmation), Request(OTHER_RENEW)]


def test_renewals_piggyback_on_any_entry():
    made = Batches()
    made.add_forwarded([encode_request(Request(RENEW)), encode_request(asked(1))])

    assert entries(made) == [[Request(RENEW), asked(1)]]


def test_renewals_piggyback_on_other_lease_requests():
    made = Batches()
    made.add_forwarded([encode_request(Request(RENEW)), encode_request(Request(JOIN))])

    assert entries(made) == [[Request(RENEW), Request(JOIN)]]


def test_a_change_of_the_voters_is_alone_in_its_entry():
    """`Raft` only recognizes it there, so it is not batched even with renewals."""
    change = Request(AddVoter("d", "replica-d", "127.0.0.1:7004", 1), RequestId("b", 2, 2, 1))
    made = Batches()
    made.add([encode_request(asked(1)), encode_request(change), encode_request(asked(3))])
    made.add_forwarded([encode_request(Request(RENEW))])

    assert entries(made) == [[Request(RENEW), asked(1)], [change], [asked(3)]]


def test_next_at_is_when_there_are_entries_to_submit():
    """As soon as there is room in the log, or when the renewals have waited long enough."""
    made = Batches()
    nothing = made.next_at
    made.add_urgent(encode_request(Request(RENEW)))
    at_once = made.next_at
    entries(made, now=10.0)
    gathering = made.next_at
    made.add([encode_request(asked(1))])
    full = (entries(made, now=10.01, backlog=4), made.next_at)
    given = (len(entries(made, now=10.02)), made.next_at)

    assert (nothing, at_once) == (math.inf, -math.inf)
    assert gathering == pytest.approx(10.1)
    assert full == ([], -math.inf)
    assert given == (1, math.inf)


def with_events(*fanouts: int) -> Batches:
    """Return batches with one event for each of *fanouts*, which is also its topic."""
    batches = Batches(lambda request: int(published_topic(request) or 0))
    for sequence, fanout in enumerate(fanouts, 1):
        event = Publish(f"e{sequence}", str(fanout), b"", "text/plain")
        batches.add([encode_request(Request(event, RequestId("b", 2, sequence, 1)))])
    return batches


def test_renewals_queue_behind_at_most_one_entry_with_many_deliveries():
    batches = with_events(1, 5000, 600, 600, 5000)
    batches.record_applied(10, 0.0, leads=True)
    assert [len(entry) for entry in entries(batches, 0.0, backlog=0)] == [2]

    batches.add_urgent(encode_request(Request(RENEW)))
    assert entries(batches, 0.1, backlog=1) == []
    assert entries(batches, 0.25, backlog=1) == [[Request(RENEW)]]

    # It took 0.25 s until the entry was applied, so the pause is as long.
    batches.record_applied(11, 0.25, leads=True)
    assert (entries(batches, 0.4), batches.next_at) == ([], 0.5)
    assert [len(entry) for entry in entries(batches, 0.5)] == [2]


def test_a_node_that_no_longer_leads_forwards_its_events_at_once():
    batches = with_events(5000, 5000, 5000)
    entries(batches)

    batches.record_applied(0, 0.1, leads=False)

    assert [len(entry) for entry in entries(batches, 0.1, leads=False)] == [2]
