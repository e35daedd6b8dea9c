"""The rules of `RateLimits`, in their order: who waits after a rate-limit response, and for how long."""

from itertools import count
from types import SimpleNamespace

import pytest

from pydrm.agent.budgets.cooldowns import DEFAULT_BACKOFF_FIRST_S
from pydrm.agent.budgets.host_health import HostHealth
from pydrm.agent.budgets.limiter import Gate
from pydrm.agent.budgets.rate_limits import SHARED_MAX_S
from pydrm.agent.budgets.widening import ESCALATED_COOLDOWN_S
from pydrm.core.state.records.failures import Failing, Fault
from tests.agent.budgets.build import API, Clock, limiter
from tests.agent.scripted import in_virtual_time
from tests.core.build import cluster

pytestmark = pytest.mark.pure

HOUR_S = 3600.0


class Node:
    """
    A limiter whose resources are all at one host.

    Attributes:
        established: The resources whose connections have received more than a greeting.
        retried: The resources whose delay was ended.
    """

    def __init__(self) -> None:
        self.clock, self.machine = Clock(), cluster("a")
        self.established: set[str] = set()
        self.retried: list[str] = []
        self.limiter = limiter(self.clock, self.machine, status_of=self._status_of)
        self._tokens = count(1)

    def connection(self, id: str, group: str = API, **options: bool) -> Gate:
        return self.limiter.gate((id, 0), next(self._tokens), group, None, API, **options)

    def poll(self, id: str, group: str = API, **options: bool) -> Gate:
        return self.connection(id, group, only_requests=True, **options)

    def left_s(self, name: str = API) -> float:
        return self.limiter.cooldowns.left_s(name)

    def per_s(self, name: str = API) -> float:
        return self.limiter.paces.active(name).per_s

    async def warm_up_pace(self, gate: Gate) -> None:
        """Start a pace for the tenant of *gate*, and let a few of its requests succeed."""
        gate.start_cooldown(1.0, "429")
        for _ in range(5):
            await gate.may_request()
            gate.succeeded()

    def _status_of(self, key: tuple[str, int], token: int) -> SimpleNamespace:
        return SimpleNamespace(
            end_delay=lambda: self.retried.append(key[0]),
            progress=SimpleNamespace(is_established=key[0] in self.established),
        )


def opened(gate: Gate) -> Gate:
    gate.record(is_open=True)
    return gate


def delays_start(gate: Gate) -> bool:
    """Return whether a cooldown keeps the handler of *gate* from starting."""
    return any(map(gate._limiter.cooldowns.is_active, gate.cooldowns))


# --- rule 1: the narrowest cooldown --------------------------------------------------------------------------------


def test_group_that_is_named_after_the_host_stops_the_whole_host():
    node = Node()
    named = node.limiter.gate(("named", 0), 1, API, None, f"{API}:8443", names_group=True)
    other = node.limiter.gate(("other", 0), 2, "", None, f"{API}:8443")

    named.start_cooldown(30.0, "429")

    assert other.in_cooldown


def test_connection_with_its_own_credentials_stays_closed_during_its_own_cooldown():
    node = Node()
    limited, other = node.connection("limited", has_credentials=True), node.connection("other", has_credentials=True)

    limited.start_cooldown(30.0, "429")

    assert (delays_start(limited), delays_start(other)) == (True, False)


def test_connection_without_a_tenant_stays_closed_after_the_host_has_resumed():
    node = Node()
    limited, other = node.connection("limited"), node.connection("other")

    limited.start_cooldown(HOUR_S, "429")
    node.clock.time += SHARED_MAX_S

    assert (delays_start(limited), delays_start(other)) == (True, False)


def test_webhook_starts_during_its_own_cooldown_and_only_its_requests_wait():
    node = Node()
    webhook = node.poll("webhook", "", is_webhook=True)

    webhook.start_cooldown(30.0, "429")

    assert (delays_start(webhook), webhook.in_cooldown) == (False, True)


def test_wide_cooldown_spares_a_resource_without_a_tenant():
    node = Node()
    plain = node.connection("plain")
    new = node.connection("new", has_credentials=True)

    for id in "abc":
        node.connection(id, has_credentials=True).start_cooldown(30.0, "429")

    assert (plain.in_cooldown, new.in_cooldown) == (False, True)


def test_rejections_during_a_wide_cooldown_do_not_count_towards_the_next():
    """New resources would otherwise get hardly any time between two of them."""
    node = Node()
    new = node.connection("new", has_credentials=True)
    for id in "abcde":
        node.connection(id, has_credentials=True).start_cooldown(30.0, "429")
    node.clock.time += ESCALATED_COOLDOWN_S

    node.connection("f", has_credentials=True).start_cooldown(30.0, "429")

    assert not new.in_cooldown


def test_resource_without_a_tenant_does_not_count_towards_a_wide_cooldown():
    node = Node()
    new = node.connection("new", has_credentials=True)
    node.connection("plain").start_cooldown(1.0, "429")
    node.clock.time += 1

    for id in "ab":
        node.connection(id, has_credentials=True).start_cooldown(30.0, "429")

    assert not new.in_cooldown


@pytest.mark.parametrize(
    ("group", "options"),
    [("", {"names_group": True}), (API, {"is_webhook": True}), (API, {"is_webhook": True, "has_credentials": True})],
    ids=["empty group", "webhook in its host's group", "the same with credentials"],
)
def test_resource_whose_group_is_no_tenant_stops_the_host_but_only_for_a_minute(group, options):
    node = Node()

    node.poll("limited", group, **options).start_cooldown(HOUR_S, "429")

    assert node.left_s() == SHARED_MAX_S


# --- rule 2: the host's cooldown is a guess --------------------------------------------------------------------------


def test_short_delay_stops_the_host_for_just_that_long():
    node = Node()

    node.poll("limited").start_cooldown(5.0, "429")

    assert node.left_s() == 5.0


def test_long_delay_stops_the_host_for_a_minute_and_the_resource_for_all_of_it():
    node = Node()
    limited = node.poll("limited")

    limited.start_cooldown(HOUR_S, "429")

    assert (node.left_s(), node.left_s(limited.resource_cooldown)) == (SHARED_MAX_S, HOUR_S)


def test_long_delays_of_one_customers_resources_stop_the_host_only_once():
    node = Node()
    node.poll("first").start_cooldown(HOUR_S, "429")
    node.clock.time += 2 * SHARED_MAX_S

    node.poll("second").start_cooldown(HOUR_S, "429")

    assert node.left_s() == 0


@pytest.mark.parametrize(("has_worked", "host_s"), [(False, 0), (True, SHARED_MAX_S)])
def test_second_long_delay_stops_the_host_only_if_the_resource_has_worked_in_between(has_worked, host_s):
    node = Node()
    limited = node.poll("limited")
    limited.start_cooldown(2 * HOUR_S, "429")
    node.clock.time += 2 * HOUR_S
    if has_worked:
        limited.worked(node.clock.time)

    limited.start_cooldown(2 * HOUR_S, "429")

    assert node.left_s() == host_s


def test_poll_over_its_quota_stops_the_host_once_and_then_waits_alone():
    node = Node()
    limited, other = node.poll("limited"), opened(node.poll("other"))

    limited.start_cooldown(10.0, "429")
    assert other.in_cooldown
    node.clock.time += 10
    limited.start_cooldown(10.0, "429")

    assert (limited.in_cooldown, other.in_cooldown) == (True, False)


def test_poll_stops_the_host_again_if_no_other_resource_works():
    node = Node()
    limited, other = node.poll("limited"), node.poll("other")
    limited.start_cooldown(10.0, "429")
    node.clock.time += 10

    limited.start_cooldown(10.0, "429")

    assert other.in_cooldown


def test_rejected_connection_stops_the_host_each_time_although_others_are_open():
    """They stay open at a shared limit. If each waiting connection retried alone, the cluster would be banned."""
    node = Node()
    limited, other = node.connection("limited"), opened(node.connection("other"))
    limited.start_cooldown(10.0, "429")
    node.clock.time += 10

    limited.start_cooldown(10.0, "429")

    assert other.in_cooldown


def test_poll_that_was_in_flight_during_a_cooldown_may_still_stop_the_host_itself():
    node = Node()
    first, in_flight, other = node.poll("first"), node.poll("in flight"), opened(node.poll("other"))
    first.start_cooldown(10.0, "429")
    in_flight.start_cooldown(10.0, "429")
    node.clock.time += 10

    in_flight.start_cooldown(10.0, "429")

    assert other.in_cooldown


def test_poll_with_a_named_group_stops_that_group_each_time():
    node = Node()
    limited, other = node.poll("limited", "g", names_group=True), opened(node.poll("other", "g", names_group=True))
    limited.start_cooldown(10.0, "429")
    node.clock.time += 10

    limited.start_cooldown(10.0, "429")

    assert other.in_cooldown


def test_moved_poll_over_its_quota_does_not_stop_the_host_again():
    node = Node()
    node.machine.state.failing["limited"] = Failing("limited", 1, Fault(is_delayed=True))
    limited, other = node.poll("limited"), opened(node.poll("other"))

    limited.start_cooldown(10.0, "429")

    assert (limited.in_cooldown, other.in_cooldown) == (True, False)


@pytest.mark.parametrize(
    ("group", "is_overload", "least_s", "most_s"), [(API, False, 60, 60), (API, True, 15, 15), ("g", True, 60, 75)]
)
def test_longest_cooldown_without_a_delay_is_short_for_an_outage_of_a_whole_host(group, is_overload, least_s, most_s):
    node = Node()
    limited = node.connection("limited", group, names_group=group != API)

    # Replicated cooldowns continue the sequence, so begin at its end.
    node.limiter.cooldowns.record_started(group, 60.0)
    node.clock.time += 60
    limited.start_cooldown(None, "503" if is_overload else "429", spares_others=is_overload)

    assert least_s <= node.left_s(group) <= most_s


def test_overload_during_a_cooldown_waits_for_its_end_although_others_are_open():
    node = Node()
    limited, _ = node.connection("limited"), opened(node.connection("other"))
    limited.start_cooldown(50.0, "429")

    assert limited.start_cooldown(None, "503", spares_others=True) == pytest.approx(50, abs=1)


@pytest.mark.parametrize(
    ("other", "starts_over"), [("established", True), ("greeted", False), ("closed", False), ("own tenant", False)]
)
def test_cooldowns_stop_doubling_only_once_a_connection_of_their_tenant_has_worked(other, starts_over):
    node = Node()
    limited, gate = node.connection("limited"), node.connection("other", has_credentials=other == "own tenant")
    node.clock.time += limited.start_cooldown(None, "429") + 1
    gate.entered_at = node.clock.time
    gate.record(is_open=other != "closed")
    if other != "greeted":
        node.established.add("other")

    limited.start_cooldown(None, "429")

    assert (node.left_s() < 4) == starts_over


# --- rule 3: the pace ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("delay_s", "is_learned"), [(1.0, True), (HOUR_S, False)])
@in_virtual_time
async def test_long_delay_does_not_teach_the_host_a_lower_pace(delay_s, is_learned):
    node = Node()
    limited, other = node.poll("limited"), node.poll("other")
    await node.warm_up_pace(limited)
    await limited.may_request()
    rejected_per_s = node.per_s()

    limited.start_cooldown(delay_s, "429")
    for _ in range(8):
        await other.may_request()

    assert (node.per_s() < 1.2 * rejected_per_s) == is_learned


@pytest.mark.parametrize("has_credentials", [False, True])
@in_virtual_time
async def test_resource_that_is_rejected_again_backs_off_alone_unless_the_pace_is_its_own(has_credentials):
    node = Node()
    limited, _ = node.poll("limited", has_credentials=has_credentials), node.poll("other")
    await node.warm_up_pace(limited)
    delays_s = []

    for _ in range(2):
        await limited.may_request()
        delays_s.append(limited.start_cooldown(None, "429"))

    assert [delay_s >= DEFAULT_BACKOFF_FIRST_S for delay_s in delays_s] == [False, not has_credentials]


@in_virtual_time
async def test_resource_that_is_rejected_again_still_backs_off_alone_after_another_was_replaced():
    node = Node()
    limited, other = node.poll("limited"), node.poll("other")
    node.limiter.forget(other.token)
    node.poll("replacement")
    await node.warm_up_pace(limited)
    await limited.may_request()
    limited.start_cooldown(None, "429")
    await limited.may_request()

    assert limited.start_cooldown(None, "429") >= DEFAULT_BACKOFF_FIRST_S


@in_virtual_time
async def test_overloaded_webhook_slows_down_alone_while_others_are_open():
    node = Node()
    webhook, _ = node.poll("webhook", "", is_webhook=True), opened(node.poll("other"))

    webhook.start_cooldown(None, "503", spares_others=True)

    assert [node.limiter.paces.active(name) is not None for name in (webhook.tenant, API)] == [True, False]


@in_virtual_time
async def test_rejections_that_arrive_during_a_cooldown_do_not_erase_the_learned_rate():
    node = Node()
    limited, other = node.poll("limited"), node.poll("other")
    await node.warm_up_pace(limited)
    await limited.may_request()
    rejected_per_s = node.per_s()

    for _ in range(4):
        limited.start_cooldown(1.0, "429")
    for _ in range(8):
        await other.may_request()

    assert node.per_s() < 1.2 * rejected_per_s


@pytest.mark.parametrize("has_succeeded", [False, True])
@in_virtual_time
async def test_cooldown_does_not_double_if_a_paced_request_has_succeeded_since_the_last(has_succeeded):
    node = Node()
    limited = node.poll("limited")
    limited.start_cooldown(None, "429")
    await limited.may_request()
    if has_succeeded:
        limited.succeeded()
    node.clock.time += 2
    await limited.may_request()

    limited.start_cooldown(None, "429")

    assert node.left_s() // DEFAULT_BACKOFF_FIRST_S == (1 if has_succeeded else 2)


@in_virtual_time
async def test_rejection_of_a_tenant_that_has_left_the_wide_pace_does_not_lower_it():
    node = Node()
    for id in "abc":
        node.poll(id, has_credentials=True).start_cooldown(30.0, "429")
    limited = node.poll("limited", has_credentials=True)
    wide = limited.wide
    for _ in range(3):
        await limited.may_request()
    limited.succeeded()
    wide_per_s = node.per_s(wide)
    await limited.may_request()

    limited.start_cooldown(None, "429")

    assert node.per_s(wide) == wide_per_s


# --- rule 4: an operator ends a cooldown -----------------------------------------------------------------------------


@pytest.mark.parametrize("requests_per_s", [0, 100])
@pytest.mark.parametrize(("after_s", "retried"), [(10, ["limited"]), (60, [])])
def test_rejected_resources_retry_at_once_only_if_their_cooldown_is_ended_early(after_s, retried, requests_per_s):
    node = Node()
    node.machine.limit(API, requests_per_s=requests_per_s)
    limited, removed, _ = node.poll("limited"), node.poll("removed"), node.poll("other")
    number = node.machine.start_cooldown(API, 60_000).number
    node.limiter.changed(API)
    limited.start_cooldown(None, "429")
    removed.start_cooldown(None, "429")
    node.limiter.forget(removed.token)
    # A request may still be in flight when its resource is removed.
    removed.start_cooldown(None, "429")
    node.clock.time += after_s

    node.machine.end_cooldown(API, number)
    node.limiter.changed(API)

    assert node.retried == retried


def test_cooldown_that_is_not_yet_replicated_keeps_its_resources_for_an_early_end():
    node = Node()
    limited = node.poll("limited")
    limited.start_cooldown(5.0, "429")
    node.limiter.changed(API)
    number = node.machine.start_cooldown(API, 60_000).number
    node.limiter.changed(API)
    node.clock.time += 10

    node.machine.end_cooldown(API, number)
    node.limiter.changed(API)

    assert node.retried == ["limited"]


# --- rule 5: other nodes ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("status", "has_credentials", "opens_elsewhere", "is_collision"),
    [(429, False, True, True), (429, False, False, False), (503, False, True, False), (429, True, True, False)],
)
@in_virtual_time
async def test_first_rejection_after_a_cooldown_is_a_collision_only_at_a_shared_limit_that_another_node_has_passed(
    status, has_credentials, opens_elsewhere, is_collision, monkeypatch
):
    node = Node()
    monkeypatch.setattr(HostHealth, "opened_elsewhere", lambda *_, **__: opens_elsewhere)
    limited = node.poll("limited", has_credentials=has_credentials)
    limited.start_cooldown(1.0, "429")
    await limited.may_request()

    limited.start_cooldown(None, str(status), spares_others=status == 503)

    assert limited.in_cooldown != is_collision
