"""When a handle runs its handler: requested delays, early attempts, an expired lease, and kinds that a node lacks."""

import asyncio
import contextlib
import math
import time

import pytest

from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.handles.interface.kind import Kind, Kinds
from pydrm.agent.handles.outcomes.failure import DELAY_MAX_S
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.resource import Resource
from pydrm.errors import Permanent, Temporary
from pydrm.handlers.custom import FunctionKind
from pydrm.testing.held.handle import Held
from tests.agent import agent_cluster
from tests.agent.handles.handlers import forever, stay_open, time_out_by_hand
from tests.agent.scripted import Provider, in_virtual_time, raising, responding, working
from tests.support.waiting import until


class Asks:
    """A kind that requests a retry after *delay*."""

    def __init__(self, delay: object) -> None:
        self.delay = delay
        self.runs = 0

    def validate(self, resource: Resource) -> None:
        """Accept everything."""

    async def run(self, hold: Hold) -> None:
        self.runs += 1
        raise Temporary("later", delay=self.delay)  # type: ignore[arg-type]


@pytest.mark.parametrize("delay", [math.inf, 1e17, 10**400])
def test_infinite_delay_is_capped_at_a_day(delay: float) -> None:
    """The delay may come from a third party."""

    async def scenario() -> None:
        kind = Asks(delay)
        held = Held(kind, Resource("r1", kind="asks"))
        await until(lambda: held.handle.condition is Condition.RETRYING)
        left_s = held.handle.next_try_ms / 1000 - time.time()
        await held.release()

        assert DELAY_MAX_S - 60 < left_s < DELAY_MAX_S + 1
        assert kind.runs == 1

    asyncio.run(scenario())


@pytest.mark.parametrize("delay", [math.nan, "5", True, [1]])
def test_non_numeric_delay_falls_back_to_the_backoff(delay: object) -> None:
    """The handler neither spins nor crashes the agent."""

    async def scenario() -> None:
        kind = Asks(delay)
        held = Held(kind, Resource("r1", kind="asks"))
        await until(lambda: kind.runs >= 3)
        await held.release()

        assert held.handle.detail == "later"

    asyncio.run(scenario())


def test_a_kind_that_cannot_be_loaded_shows_the_error() -> None:
    """Installed packages may raise any error."""

    def find(name: str) -> Kind | None:
        raise KeyError("a \ud800")

    async def scenario() -> None:
        held = Held(Kinds(find=find).here("brought", "a"), Resource("r1", kind="brought"))
        await until(lambda: held.handle.condition is Condition.RETRYING)
        await held.release()

        assert held.handle.detail == r"'a \ud800'"

    asyncio.run(scenario())


def test_retained_hold_is_invalid_after_release() -> None:
    """Although the node still has its lease: another one may hold the resource by then."""

    class Holds(Asks):
        async def run(self, hold: Hold) -> None:
            hold.ready()
            await asyncio.Event().wait()

    async def scenario() -> None:
        held = Held(Holds(None), Resource("r1", kind="holds"))
        await held.until_open()
        assert held.hold.valid

        await held.release()

        assert not held.hold.valid

    asyncio.run(scenario())


def test_early_close_after_a_handwritten_timeout_restarts_the_handler() -> None:
    runs = []

    async def handler(hold: Hold) -> None:
        runs.append(hold.token)
        with contextlib.suppress(TimeoutError):
            await time_out_by_hand()
        await stay_open(hold)

    async def scenario() -> None:
        held = Held(FunctionKind(handler), Resource("r1", kind="sdk"))
        await held.until_open()

        held.handle._watched._cancel_early()

        await until(lambda: len(runs) == 2 or held.task.done())
        assert runs == [7, 7]
        await held.release()

    asyncio.run(scenario())


@in_virtual_time
async def test_backoff_that_ends_after_the_lease_has_expired_starts_no_run():
    """The watchdog and the agent may not have noticed the expiry yet."""
    provider = Provider(responding(500, wait_s=10))
    provider.nodes["a"].actor.only_guarded_sockets = True
    provider.add("r")
    await asyncio.sleep(1)

    provider.nodes["a"].lease.deadline = -math.inf
    await asyncio.sleep(20)

    assert len(provider.attempts["r"]) == 1


@in_virtual_time
async def test_handler_that_keeps_reporting_that_it_retries_is_given_up():
    async def retry_forever(hold):
        while True:
            hold.retrying("lost")
            await asyncio.sleep(1)

    provider = Provider(retry_forever, "ab")
    provider.add("r")

    await agent_cluster.until(lambda: len(set(provider.nodes_of("r"))) == 2, 30)


@in_virtual_time
async def test_handler_that_has_reconnected_by_itself_is_not_given_up():
    async def recover(hold):
        hold.retrying("lost")
        await asyncio.sleep(1)
        await working(hold)

    provider = Provider(recover, "ab")
    provider.add("r")
    await asyncio.sleep(30)

    assert len(provider.attempts["r"]) == 1


@pytest.mark.parametrize(("error", "attempts"), [(Temporary("429", delay=3600), 2), (Permanent("revoked"), 1)])
@in_virtual_time
async def test_early_end_of_a_cooldown_ends_a_requested_delay_but_not_a_permanent_failure(error, attempts):
    provider = Provider(raising(lambda: error))
    provider.add("r")
    await asyncio.sleep(1)

    provider.handle("r").end_delay()
    await asyncio.sleep(10)

    assert len(provider.attempts["r"]) == attempts


@in_virtual_time
async def test_request_for_an_attempt_ends_the_wait_after_the_running_attempt_has_failed():
    async def fail_once(hold):
        if len(provider.attempts["r"]) > 1:
            await forever()
        await asyncio.sleep(2)
        hold.retrying("lost")
        await responding(500, wait_s=100)(hold)

    provider = Provider(fail_once)
    provider.add("r")
    await asyncio.sleep(1)

    provider.handle("r").reconnect(replaces=False)
    await asyncio.sleep(10)

    assert len(provider.attempts["r"]) == 2


@in_virtual_time
async def test_request_for_an_attempt_is_served_once_the_running_attempt_has_opened():
    """It must not shorten the backoff of a later failure."""

    async def open_and_fail(hold):
        await asyncio.sleep(2)
        hold.ready()
        await responding(500, wait_s=100)(hold)

    provider = Provider(open_and_fail)
    provider.add("r")
    await asyncio.sleep(1)

    provider.handle("r").reconnect(replaces=False)
    await asyncio.sleep(10)

    assert len(provider.attempts["r"]) == 1


@in_virtual_time
async def test_working_handler_without_a_reconnector_can_be_restarted_every_second():
    provider = Provider(working)
    provider.add("r")
    for _ in range(3):
        await asyncio.sleep(1.5)
        provider.handle("r").reconnect()
    await asyncio.sleep(1)

    assert len(provider.attempts["r"]) == 4
