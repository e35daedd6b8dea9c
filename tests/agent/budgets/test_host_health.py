"""Whether anything else at a third party is open, on any node."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

from pydrm.agent.budgets.host_health import HostHealth
from pydrm.core.state.records.assignments import Assignment, Condition, Holder, Phase
from pydrm.core.state.records.definitions import Definition, Record

LOOK_S = 0.1


class SlowToRead(dict[Any, Assignment]):
    """The assignments of a large cluster: time passes while they are looked through."""

    now_s = 0.0
    looks = 0
    look_s = LOOK_S

    def now(self) -> float:
        return self.now_s

    def values(self) -> Iterator[Assignment]:  # type: ignore[override]
        self.now_s += self.look_s
        self.looks += 1
        return iter(list(super().values()))


def neighbours(*open_at: str) -> tuple[HostHealth, SlowToRead]:
    """One resource is open at each of these hosts, and has its name."""
    assignments, records = SlowToRead(), {}
    for number, host in enumerate(open_at, 1):
        holder = Holder("a", 1, number, number, Condition.OPEN)
        assignments[host, 0] = Assignment(host, 0, Phase.HELD, 1, holder)
        records[host] = Record(Definition(host, "http_poll", host.encode(), group=host), number)
    cluster: Any = SimpleNamespace(state=SimpleNamespace(assignments=assignments, records=records))
    clock: Any = assignments
    return HostHealth(cluster, clock, lambda definition: definition.group), assignments


def test_when_thousands_of_third_parties_refuse_at_once_the_loop_has_time_for_other_work() -> None:
    """A large provider is down. Without an answer of its loop, each node would give its lease up."""
    hosts = [f"api-{number}.example.com" for number in range(2_000)]
    subject, assignments = neighbours(*hosts)

    for host in hosts:
        subject.work(host, refused=host)
    assert assignments.looks == 1

    for _ in range(100):
        for host in hosts[:100]:
            subject.work(host, refused=host)
        assignments.now_s += 0.1
    assert assignments.looks * LOOK_S <= 0.12 * assignments.now_s


def test_short_looks_are_not_put_off() -> None:
    """Two hosts may refuse at the same moment. In a small cluster the answer for both is at hand."""
    hosts = [f"api-{number}.example.com" for number in range(100)]
    subject, assignments = neighbours(*hosts)
    assignments.look_s = 0.0001

    assert all(subject.work(host, refused="r1") for host in hosts)


def test_what_was_open_counts_until_there_is_time_to_look_again() -> None:
    subject, assignments = neighbours("busy.example.com", "other.example.com")
    assert subject.work("busy.example.com", refused="r1")
    assignments.now_s += 2
    assert not subject.work("other.example.com", refused="other.example.com")

    assert subject.work("busy.example.com", refused="r1")
    assert assignments.looks == 2

    assignments.clear()
    assignments.now_s += 2
    assert not subject.work("busy.example.com", refused="r1")
