"""Kinds of an app's own: functions, and the four hooks of the Node original."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from math import ceil
from types import SimpleNamespace
from typing import Any

import pytest

from examples.minutely import hold_minutely
from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.handles.interface.kind import Kind, is_guarded
from pydrm.core.codec import decode_checkpoint
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.resource import Resource
from pydrm.errors import ConfigurationError, Fenced, InvalidResource
from pydrm.handlers.custom import kind_of
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held
from tests.support.virtual_time import VirtualTime, run_with_virtual_clock
from tests.support.waiting import until

RESOURCE = Resource("r1", kind="mqtt", topic="t")


def kind(handler: object) -> Kind:
    return kind_of("mqtt", handler, clock=SystemClock(), random=random.Random(7))


def run_scenario(scenario: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(scenario())


class Hooks:
    """Implements all four hooks, records their calls, and fails a given number of times."""

    def __init__(self, open_failures: int = 0, close_failures: int = 0, close_failed_failures: int = 0) -> None:
        self.diary: list[Any] = []
        self.left = {"open": open_failures, "close": close_failures, "close_failed": close_failed_failures}

    async def open(self, hold: Hold) -> None:
        self._record("open", hold.token)

    async def close(self, hold: Hold) -> None:
        self._record("close", hold.token)

    async def open_failed(self, hold: Hold, error: Exception) -> None:
        self._record("open_failed", hold.token, str(error))

    async def close_failed(self, hold: Hold, error: Exception) -> None:
        self._record("close_failed", hold.token, str(error))

    def _record(self, what: str, *details: Any) -> None:
        self.diary.append((what, *details))
        if self.left.get(what, 0):
            self.left[what] -= 1
            raise RuntimeError(f"{what} broke")


# --- functions -------------------------------------------------------------------------------------------------------


def test_function_runs_during_the_hold_and_is_open_once_ready() -> None:
    async def scenario() -> None:
        events = []
        go = asyncio.Event()

        async def mqtt(hold: Hold) -> None:
            events.append(hold.resource["topic"])
            await go.wait()
            hold.ready()
            try:
                await asyncio.Event().wait()
            finally:
                events.append("ended")

        held = Held(kind(mqtt), RESOURCE)
        await asyncio.sleep(0.05)
        assert held.handle.condition is Condition.OPENING

        go.set()
        await held.until_open()
        await held.release()

        assert events == ["t", "ended"]

    run_scenario(scenario)


def test_hold_is_valid_on_graceful_cancellation_and_invalid_on_fencing() -> None:
    async def scenario() -> None:
        valid_at_the_end = []

        async def mqtt(hold: Hold) -> None:
            hold.ready()
            try:
                await asyncio.Event().wait()
            finally:
                valid_at_the_end.append(hold.valid)

        released, fenced = Held(kind(mqtt), RESOURCE), Held(kind(mqtt), RESOURCE)
        await released.until_open()
        await fenced.until_open()
        await released.release()
        await fenced.end_lease()

        assert valid_at_the_end == [True, False]

    run_scenario(scenario)


def test_async_callable_object_is_accepted() -> None:
    class Handler:
        async def __call__(self, hold: Hold) -> None:
            hold.ready()
            await asyncio.Event().wait()

    async def scenario() -> None:
        held = Held(kind(Handler()), RESOURCE)
        await held.until_open()
        await held.release()

    run_scenario(scenario)


class WithoutClose:
    def open(self, hold: Hold) -> None:
        pass


@pytest.mark.parametrize(
    ("handler", "complaint"),
    [
        (lambda hold: (yield), "must not yield"),
        (WithoutClose, "open and close"),
        (WithoutClose(), "open and close"),
        ("mqtt", "not 'mqtt'"),
    ],
)
def test_invalid_handler_is_rejected_at_registration(handler: object, complaint: str) -> None:
    with pytest.raises(ConfigurationError, match=complaint):
        kind(handler)


# --- hooks -----------------------------------------------------------------------------------------------------------


def test_open_and_close_are_called_once_each() -> None:
    async def scenario() -> None:
        hooks = Hooks()
        held = Held(kind(hooks), RESOURCE)
        await held.until_open()

        await held.release()

        assert hooks.diary == [("open", 7), ("close", 7)]

    run_scenario(scenario)


def test_sync_hooks_are_supported() -> None:
    diary = []

    class Plain:
        def open(self, hold: Hold) -> None:
            diary.append("open")

        def close(self, hold: Hold) -> None:
            diary.append("close")

    async def scenario() -> None:
        held = Held(kind(Plain()), RESOURCE)
        await held.until_open()
        await held.release()

        assert diary == ["open", "close"]

    run_scenario(scenario)


def test_a_class_gives_each_hold_an_instance_of_its_own() -> None:
    made = []

    class Connection:
        def __init__(self) -> None:
            self.token = 0
            made.append(self)

        async def open(self, hold: Hold) -> None:
            self.token = hold.token

        async def close(self, hold: Hold) -> None:
            assert self.token == hold.token

    async def scenario() -> None:
        shared = kind(Connection)
        first, second = Held(shared, RESOURCE, token=7), Held(shared, RESOURCE, token=8)
        await first.until_open()
        await second.until_open()
        await first.release()
        await second.release()

        assert [connection.token for connection in made] == [7, 8]

    run_scenario(scenario)


def test_open_failed_gets_the_error_and_open_is_retried() -> None:
    async def scenario() -> None:
        hooks = Hooks(open_failures=2)

        held = Held(kind(hooks), RESOURCE)
        await held.until_open()

        failed = [("open", 7), ("open_failed", 7, "open broke")]
        assert hooks.diary == [*failed, *failed, ("open", 7)]
        assert held.conditions == [Condition.RETRYING, Condition.OPEN]
        await held.release()

    run_scenario(scenario)


def test_when_the_hold_ends_while_it_is_opened_open_failed_cleans_up() -> None:
    errors = []

    class Slow:
        async def open(self, hold: Hold) -> None:
            await asyncio.Event().wait()

        async def close(self, hold: Hold) -> None:
            raise AssertionError("it was never open")

        async def open_failed(self, hold: Hold, error: Exception) -> None:
            errors.append(error)

    async def scenario() -> None:
        held = Held(kind(Slow()), RESOURCE)
        await asyncio.sleep(0.01)
        await held.release()

        [error] = errors
        assert isinstance(error, Fenced)

    run_scenario(scenario)


def test_when_close_fails_close_failed_makes_sure_that_it_is_gone() -> None:
    async def scenario() -> None:
        hooks = Hooks(close_failures=1)
        held = Held(kind(hooks), RESOURCE)
        await held.until_open()

        await held.release()

        assert hooks.diary == [("open", 7), ("close", 7), ("close_failed", 7, "close broke")]

    run_scenario(scenario)


def test_resource_is_stuck_and_close_is_retried_if_close_failed_raises() -> None:
    """The resource may still be open, so no other node gets it."""

    async def scenario() -> None:
        hooks = Hooks(close_failures=1000, close_failed_failures=1000)
        held = Held(kind(hooks), RESOURCE)
        await held.until_open()

        releasing = asyncio.create_task(held.release(close_timeout_s=0.05))
        await until(lambda: held.handle.condition is Condition.STUCK)
        assert held.fence.tokens() == [7]

        hooks.left = {}
        await releasing
        assert hooks.diary[-1] == ("close", 7)
        assert held.fence.tokens() == []

    run_scenario(scenario)


def test_slow_close_is_cancelled_and_close_failed_is_called() -> None:
    class Slow(Hooks):
        async def close(self, hold: Hold) -> None:
            await asyncio.sleep(3600)

    async def scenario() -> None:
        hooks = Slow()
        held = Held(kind(hooks), RESOURCE)
        await held.until_open()

        await held.release(close_timeout_s=0.05)

        assert hooks.diary[-1] == ("close_failed", 7, "close timed out and was cancelled")
        assert Condition.STUCK not in held.conditions

    run_scenario(scenario)


def test_a_class_may_check_definitions_before_they_are_added() -> None:
    class Picky:
        @staticmethod
        def validate(resource: Resource) -> None:
            if "topic" not in resource.fields:
                raise ValueError("a topic is needed")

        def open(self, hold: Hold) -> None: ...

        def close(self, hold: Hold) -> None: ...

    kind(Picky).validate(RESOURCE)
    with pytest.raises(InvalidResource, match=r"'r2'.*a topic is needed"):
        kind(Picky).validate(Resource("r2", kind="mqtt"))


# --- what acts at its time -------------------------------------------------------------------------------------------

MINUTE_S = 0.2


def minutely(acts: list[float]) -> Kind:
    """The handler of examples/minutely.py, with shorter minutes."""

    async def act(due: float, token: int) -> None:
        acts.append(due)
        await asyncio.sleep(0.05)

    async def handler(hold: Hold) -> None:
        await hold_minutely(hold, act, period_s=MINUTE_S, patience_s=0)

    return kind(handler)


def test_scheduled_action_example_runs_once_per_due_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next holder continues after the last one's watermark, and saves its own position at the end."""

    async def scenario(clock: VirtualTime) -> None:
        monkeypatch.setattr("examples.minutely.time", SimpleNamespace(time=clock.wall))
        acts: list[float] = []
        former = Held(minutely(acts), RESOURCE)
        await until(lambda: len(acts) == 3)
        former.stop_saving()
        await until(lambda: len(former.raised) == 4)
        at_its_death = former.checkpoint
        await former.release()
        assert former.checkpoint is not None
        assert decode_checkpoint(former.checkpoint) == former.raised[3]

        in_the_midst = Held(minutely(acts), RESOURCE, token=9)
        begun = len(acts)
        await until(lambda: len(acts) > begun)
        await in_the_midst.release()
        assert in_the_midst.checkpoint is not None
        assert decode_checkpoint(in_the_midst.checkpoint) > acts.pop()

        after_death = Held(
            minutely(acts), RESOURCE, token=8, checkpoint=at_its_death, watermark_us=ceil(former.raised[3] * 1e6)
        )
        await until(lambda: len(acts) == 5)
        await after_death.release()

        assert [round(act / MINUTE_S) for act in acts] == sorted({round(act / MINUTE_S) for act in acts})
        assert former.raised[3] not in acts
        assert min(acts[3:]) > former.raised[3]

    run_with_virtual_clock(scenario)


@pytest.mark.parametrize("guarded", [False, True])
def test_handler_declares_whether_it_is_fully_guarded(guarded: bool):
    async def function(hold: Hold) -> None: ...

    class Hooks:
        async def open(self, hold: Hold) -> None: ...
        async def close(self, hold: Hold) -> None: ...

    kinds = [
        kind_of("mqtt", made, clock=SystemClock(), random=random.Random(7), guarded=guarded)
        for made in (function, Hooks)
    ]

    assert [kind.only_guarded_sockets for kind in kinds] == [guarded, guarded]


def test_method_named_like_the_guard_marker_is_ignored():
    """Otherwise the process would keep running with a handler that cannot be fenced."""

    class Kind:
        def only_guarded_sockets(self) -> None: ...

        def validate(self, resource: Resource) -> None: ...

        async def run(self, hold: Hold) -> None: ...

    assert not is_guarded(Kind())
