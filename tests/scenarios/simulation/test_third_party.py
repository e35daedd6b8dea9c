"""The simulated third party: what it reports as a violation and what it tolerates."""

from random import Random

import pytest

from pydrm.testing.simulation.host import SimHost
from pydrm.testing.simulation.network import SimNetwork
from pydrm.testing.simulation.scheduler import Scheduler
from pydrm.testing.simulation.third_party import Connection, SimThirdParty


class Scenario:
    def __init__(self) -> None:
        self.scheduler = Scheduler()
        network = SimNetwork(self.scheduler, Random(1))
        self.a, self.b = (SimHost(name, self.scheduler, network, Random(1)) for name in "ab")
        self.third_party = SimThirdParty(
            lambda: self.scheduler.now, lambda _: None, call_later=self.scheduler.call_later, random=lambda: 0.5
        )
        self.outcomes: list[OSError | None] = []

    def dial(self, host: SimHost, token: int) -> Connection:
        connection = self.third_party.make_connection(host, "r", token)

        async def connect() -> None:
            try:
                await connection.connect()
            except OSError as error:
                self.outcomes.append(error)
            else:
                self.outcomes.append(None)

        host.app.call_soon(lambda: host.app.create_task(connect()))
        self.run(0.001)
        return connection

    def run(self, seconds: float) -> None:
        self.scheduler.run_until(self.scheduler.now + seconds)


def test_connection_opens_after_the_configured_delay():
    scenario = Scenario()
    scenario.third_party.late_s = 4.0

    connection = scenario.dial(scenario.a, 1)
    scenario.run(1.9)
    assert not connection.open
    scenario.run(0.2)

    assert connection.open
    assert scenario.outcomes == [None]


def test_stalled_server_responds_to_all_at_once():
    scenario = Scenario()
    scenario.third_party.stalls = True
    first, second = scenario.dial(scenario.a, 1), scenario.dial(scenario.a, 2)
    scenario.run(5.0)
    first.close()

    scenario.third_party.stalls = False

    assert (first.open, second.open) == (False, True)
    assert scenario.third_party.violations == []


@pytest.mark.parametrize("late", [False, True])
def test_refusing_server_has_no_open_connections(late: bool):
    scenario = Scenario()
    scenario.third_party.refuses = True
    scenario.third_party.late_s = 1.0 if late else 0.0

    connection = scenario.dial(scenario.a, 1)
    scenario.run(1.0)

    assert not connection.open
    assert isinstance(scenario.outcomes[0], ConnectionRefusedError)


def test_connection_closed_before_the_response_never_opens():
    scenario = Scenario()
    scenario.third_party.late_s = 2.0
    connection = scenario.dial(scenario.a, 1)

    connection.shutdown(2)
    scenario.run(5.0)

    assert not connection.open
    assert isinstance(scenario.outcomes[0], ConnectionAbortedError)


def test_a_process_that_dies_while_it_connects_has_nothing_open():
    scenario = Scenario()
    scenario.third_party.late_s = 2.0
    connection = scenario.dial(scenario.a, 1)

    scenario.a.kill()
    scenario.third_party.host_gone(scenario.a)
    scenario.run(5.0)

    assert not connection.open


def test_late_response_to_a_former_holder_is_a_violation():
    """This detects a handler that does not close a connection that is still being established."""
    scenario = Scenario()
    scenario.third_party.late_s = 4.0
    scenario.dial(scenario.a, 1)
    scenario.third_party.late_s = 0.0
    scenario.dial(scenario.b, 2)

    scenario.run(5.0)

    assert len(scenario.third_party.violations) == 2
    assert "a opens r with token 1 after b used token 2" in scenario.third_party.violations[0]
    assert "r is held by b (token 2) and a (token 1)" in scenario.third_party.violations[1]


def test_frozen_process_gets_a_grace_period_after_resuming():
    """A frozen process cannot close anything, and its kernel keeps responding."""
    scenario = Scenario()
    scenario.third_party.late_s = 4.0
    scenario.dial(scenario.a, 1)
    scenario.third_party.late_s = 0.0
    scenario.dial(scenario.b, 2)
    scenario.a.pause()
    scenario.run(5.0)
    assert scenario.third_party.violations == []

    scenario.a.resume()
    scenario.run(0.1)
    scenario.third_party.check_all()
    assert scenario.third_party.violations == []
    scenario.run(0.2)
    scenario.third_party.check_all()

    assert len(scenario.third_party.violations) == 1
