"""`Proposals`: each caller gets one result, and a request is never duplicated. Times are in virtual seconds."""

import pytest

from pydrm.core.codec import decode_entry, encode_command, encode_entry
from pydrm.core.commands.event_store import Publish
from pydrm.core.commands.nodes import Drain
from pydrm.core.commands.request import Request, RequestId
from pydrm.core.state.responses import CommandResponse, Done, Reason, Rejected
from pydrm.engine.requests.proposals import RETRY_S, Proposals
from pydrm.errors import DiskFailed, Unavailable

CLIENT = ("a", 7)
START = 1000.0


class Callers:
    """Records each caller's results in order."""

    def __init__(self) -> None:
        self.told: list[tuple[str, CommandResponse | BaseException]] = []
        self.proposals = Proposals()

    def propose(self, name: str, *, deadline: float = START + 100) -> None:
        """Propose a distinguishable command."""
        self.proposals.add(encode_command(Drain(name, 0)), deadline, lambda result: self.told.append((name, result)))

    def due(self, now: float = START) -> list[Request]:
        return decode_entry(encode_entry(self.proposals.due(now)))

    def reasons(self) -> list[tuple[str, str]]:
        """Return the callers, each with the text of its Unavailable; no one got anything else."""
        assert all(isinstance(result, Unavailable) for _, result in self.told)
        return [(name, str(result)) for name, result in self.told]


def request(name: str, sequence: int, floor: int, client: tuple[str, int] = CLIENT) -> Request:
    return Request(Drain(name, 0), RequestId(*client, sequence, floor))


def joined(*names: str) -> Callers:
    """Return a client with these requests in flight."""
    callers = Callers()
    callers.proposals.joined(CLIENT)
    for name in names:
        callers.propose(name)
    callers.due()
    return callers


# --- on their way ----------------------------------------------------------------------------------------------------


def test_before_the_node_has_joined_nothing_is_sent():
    """Requests wait until there is an incarnation to send them for."""
    callers = Callers()
    callers.propose("x")
    before = callers.due()

    callers.proposals.joined(CLIENT)

    assert before == []
    assert callers.due() == [request("x", 1, 1)]


def test_requests_are_numbered_in_order_and_carry_the_lowest_pending_number():
    """Below the floor, answers can be forgotten."""
    callers = Callers()
    callers.proposals.joined(CLIENT)
    for name in "xyz":
        callers.propose(name)
    first = callers.due()
    callers.proposals.applied(RequestId(*CLIENT, 1, 1), Done())
    callers.proposals.applied(RequestId(*CLIENT, 3, 1), Done())
    callers.propose("v")

    assert first == [request("x", 1, 1), request("y", 2, 1), request("z", 3, 1)]
    assert callers.due() == [request("v", 4, 2)]


def test_a_request_is_not_repeated_at_once():
    """An answer takes a moment."""
    callers = joined("x")

    assert callers.due(START + 0.1) == []
    assert callers.due(START + RETRY_S - 0.1) == []


def test_unanswered_request_is_retried_with_backoff_under_the_same_id():
    """The state machine makes it take effect once. Repeats must not add to the load of a busy cluster."""
    callers = joined("x")
    sent = []
    for tenth in range(1, 160):
        again = callers.due(START + tenth / 10)
        assert again in ([], [request("x", 1, 1)])
        if again:
            sent.append(tenth / 10)

    assert sent == [1.0, 3.0, 7.0, 15.0]


def test_pending_requests_are_resent_to_a_new_leader_immediately():
    """The old leader may have lost them."""
    callers = joined("x", "y")

    callers.proposals.retry_now()

    assert callers.due(START + 0.01) == [request("x", 1, 1), request("y", 2, 1)]
    assert callers.due(START + 0.02) == []


# --- what callers are told -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("answer", [Done(created=1), Rejected(Reason.NOT_FOUND, "why")])
def test_caller_gets_the_result_once(answer: CommandResponse):
    """However often the request is applied."""
    callers = joined("x", "y")

    callers.proposals.applied(RequestId(*CLIENT, 2, 1), answer)
    callers.proposals.applied(RequestId(*CLIENT, 2, 1), answer)

    assert callers.told == [("y", answer)]
    assert callers.due(START + RETRY_S) == [request("x", 1, 1)]


@pytest.mark.parametrize("client", [("b", 7), ("a", 6)])
def test_an_answer_to_another_client_is_ignored(client: tuple[str, int]):
    """Other nodes, and former processes of this one, number their requests from 1 too."""
    callers = joined("x")

    callers.proposals.applied(RequestId(*client, 1, 1), Done())

    assert callers.told == []


def test_after_its_deadline_a_request_fails_with_an_unknown_outcome():
    """It may still take effect, but it is not sent again."""
    callers = joined()
    callers.propose("x", deadline=START + 2)
    callers.propose("y", deadline=START + 4)
    callers.due()

    callers.proposals.fail_overdue(START + 1.9)
    before = callers.reasons()
    callers.proposals.fail_overdue(START + 2)

    assert before == []
    [(caller, reason)] = callers.reasons()
    assert caller == "x"
    assert "the request may still take effect, even after a later change, which it would undo" in reason
    assert callers.due(START + 3) == [request("y", 2, 1)]
    callers.proposals.applied(RequestId(*CLIENT, 1, 1), Done())
    assert len(callers.told) == 1


def test_failed_request_is_no_longer_pending():
    """The next request's floor shows it."""
    callers = joined()
    callers.propose("x", deadline=START + 2)
    callers.due()
    callers.proposals.fail_overdue(START + 2)
    callers.propose("y")

    assert callers.due(START + 2) == [request("y", 2, 2)]


def test_a_caller_whose_request_was_never_sent_is_told_so():
    """Then it will not take effect later either."""
    callers = Callers()
    callers.propose("x", deadline=START + 2)

    callers.proposals.fail_overdue(START + 2)
    callers.proposals.joined(CLIENT)

    assert callers.reasons() == [("x", "no quorum within the timeout. Retry the call")]
    assert callers.due() == []


def test_lease_loss_fails_pending_requests():
    """Their requests belong to an ended incarnation. Numbering restarts."""
    callers = joined("x")

    callers.proposals.joined(("a", 8))
    callers.propose("y")

    assert callers.reasons() == [
        ("x", "this node lost its lease meanwhile; whether the request took effect is unknown")
    ]
    assert callers.due() == [request("y", 1, 1, ("a", 8))]


def test_rejoining_as_the_same_incarnation_changes_nothing():
    """Requests in flight continue."""
    callers = joined("x")

    callers.proposals.joined(CLIENT)
    callers.propose("y")

    assert callers.told == []
    assert callers.due() == [request("y", 2, 1)]


def test_when_the_engine_stops_every_caller_gets_its_error():
    """Once, whether its request was sent or not."""
    callers = joined("x")
    callers.propose("y")
    failure = DiskFailed("writing failed")

    callers.proposals.abandon(failure)
    callers.proposals.abandon(Unavailable("again"))
    callers.proposals.fail_overdue(START + 1000)

    assert callers.told == [("y", failure), ("x", failure)]


# --- bulk data -------------------------------------------------------------------------------------------------------


def publishing(count: int, *, deadline: float = START + 100) -> Callers:
    callers = joined()
    for number in range(count):
        command = encode_command(Publish(f"e{number}", "t", bytes(200 * 1024), ""))
        callers.proposals.add(command, deadline, lambda result: callers.told.append(("event", result)))
    return callers


def test_bulk_data_waits_in_order_and_other_requests_overtake_it():
    callers = publishing(10)
    first = callers.due()
    callers.propose("small")
    overtaking = callers.due()

    callers.proposals.fail_overdue(START)
    callers.proposals.applied(first[0].id, Done())

    assert [one.command.id for one in first] == ["e0", "e1", "e2"]
    assert overtaking == [request("small", 4, 1)]
    assert [one.command.id for one in callers.due()] == ["e3", "e4"]


def test_data_of_a_caller_that_timed_out_fills_the_window_until_it_counts_as_lost():
    """Otherwise callers with short timeouts could send without limit."""
    callers = publishing(4, deadline=START + 0.1)
    callers.due()
    callers.proposals.fail_overdue(START + 0.2)
    callers.proposals.add(encode_command(Publish("later", "t", b"", "")), START + 100, lambda result: None)
    meanwhile = callers.due(START + 0.2)

    callers.proposals.fail_overdue(START + 10)

    assert meanwhile == []
    assert [one.command.id for one in callers.due(START + 10)] == ["later"]
    assert ["too much data" in text for _, text in callers.reasons()] == [True, False, False, False]


@pytest.mark.parametrize(("latency_s", "each_s", "in_flight"), [(0.001, 0.001, 11), (0.5, 0.001, 11), (0.001, 0.4, 1)])
def test_window_grows_with_distance_and_shrinks_on_a_narrow_link(latency_s, each_s, in_flight):
    callers, now, free_at, arrivals, sizes = publishing(60), START, START, [], []

    while len(callers.told) < 40:
        for one in callers.due(now):
            free_at = max(free_at, now) + each_s
            arrivals.append((free_at + latency_s, one.id))
        sizes.append(len(arrivals))
        now, id = arrivals.pop(0)
        callers.proposals.fail_overdue(now)
        callers.proposals.applied(id, Done())

    assert min(sizes[20:]) == in_flight
