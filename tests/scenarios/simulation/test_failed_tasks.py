"""A task of pydrm that dies of an exception fails the run. The tasks and failures of an app do not."""

import asyncio
from collections.abc import Iterator

import pytest

from pydrm import Resource, Temporary, Unavailable
from pydrm.system.tasks import create_lazy_task
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.scheduler import SimLoop
from tests.scenarios.simulation.build import holding

pytestmark = pytest.mark.smoke


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(1, nodes=1) as cluster:
        cluster.run(1.0)
        yield cluster


def start_as_pydrm(loop: SimLoop, work) -> list[asyncio.Task]:
    """Have pydrm start a task for *work*. The list keeps it from the garbage collector."""
    tasks = []
    loop.call_soon(lambda: tasks.append(create_lazy_task(work)))
    return tasks


def failing(loop: SimLoop, error: Exception):
    """Return a coroutine that raises *error* after a moment, without running any code of this module."""
    future = loop.create_future()
    loop.call_later(0.1, future.set_exception, error)
    return asyncio.wait_for(future, None)


@pytest.mark.parametrize(("attribute", "name"), [("app", "a.app"), ("aside", "a.engine")])
@pytest.mark.parametrize("error", [KeyError("bug"), Unavailable("no quorum")], ids=["bug", "unavailable"])
def test_task_that_dies_fails_the_run(cluster: SimulatedCluster, attribute: str, name: str, error: Exception):
    """It is reported once, and a later kill doesn't hide it."""
    loop = getattr(cluster.nodes["a"].host, attribute)

    tasks = start_as_pydrm(loop, failing(loop, error))
    cluster.run(0.5)
    cluster.kill("a")

    assert tasks[0].done()
    assert cluster.is_broken
    assert cluster.verify() == [f"{name}: unhandled exception in wait_for: {error!r}"]


def test_bug_in_a_background_task_of_the_engine_fails_the_run(cluster: SimulatedCluster):
    snapshotter = cluster.nodes["a"]._replica._storage.snapshotter
    snapshotter._written, snapshotter._wanted = None, True

    cluster.run(0.5)

    [violation] = cluster.verify()
    assert violation.startswith("a.engine: unhandled exception in Snapshotter._write: TypeError(")


def test_unhandled_exception_of_a_thread_fails_the_run(cluster: SimulatedCluster):
    """Nothing awaits this future, and its callback is made to ignore the result."""
    storage = cluster.nodes["a"]._replica._storage
    storage.directory.check_room, storage._space_checked = [].pop, lambda checked: None

    cluster.run(1.5)

    assert set(cluster.verify()) == {"a.engine: unhandled exception in a thread: IndexError('pop from empty list')"}


@pytest.mark.parametrize("fault", [None, "block", "kill"])
def test_exception_that_a_waiter_handles_is_no_violation(cluster: SimulatedCluster, fault: str | None):
    """That includes a waiter whose loop is blocked, or whose process is killed, just before it would run."""
    host, handled = cluster.nodes["a"].host, []

    async def wait() -> None:
        task = create_lazy_task(failing(host.app, KeyError("expected")))
        if fault is not None:
            task.add_done_callback(lambda _: host.kill() if fault == "kill" else host.block_app(0.5))
        await asyncio.wait([task])
        handled.append(task.exception())

    host.app.create_task(wait())
    cluster.run(0.3)
    meanwhile = cluster.verify()
    cluster.run(1.0)

    assert len(handled) == (fault != "kill")
    assert meanwhile == cluster.verify() == []


def test_task_of_the_app_may_fail_unobserved(cluster: SimulatedCluster):
    """A test may inspect it after `verify`, or never, although only pydrm's code has run in it."""
    node = cluster.nodes["a"]

    task = node.host.app.create_task(node.manager.set_checkpoint("missing", 1))
    cluster.run(1.0)

    assert cluster.verify() == []
    assert "there is no resource" in str(task.exception())


def test_failure_of_the_app_in_a_task_of_pydrm_is_no_violation(cluster: SimulatedCluster):
    """The task that empties a handler's queue, for example, is not awaited until the next message arrives."""
    loop = cluster.nodes["a"].host.app

    async def callback() -> None:
        raise KeyError("on purpose")

    started = [start_as_pydrm(loop, work) for work in (callback(), failing(loop, Temporary("on purpose")))]
    cluster.run(0.5)

    assert cluster.verify() == []
    assert [type(task.exception()) for [task] in started] == [KeyError, Temporary]


def test_handler_that_fails_on_purpose_is_no_violation():
    calls = []

    async def handler(hold) -> None:
        calls.append(hold.token)
        raise KeyError("on purpose")

    with SimulatedCluster(1, nodes=1, set_up=lambda manager, host: manager.handler("mine", handler)) as cluster:
        cluster.run(1.0)
        cluster.add(Resource("r1", kind="mine"), via="a")
        cluster.run(5.0)

        assert len(calls) > 1
        assert cluster.verify() == []


def test_reconnect_that_fails_after_its_caller_was_cancelled_is_no_violation():
    cluster = holding(3)
    node = cluster.nodes["a"]
    [id] = [one.resource for one in node.manager.assignments() if one.holder == "b"]
    cluster.pause("b")

    call = node.host.app.create_task(node.manager.reconnect(id, timeout=0.5))
    cluster.run(0.1)
    assert call.cancel()
    cluster.run(1.0)

    assert cluster.verify() == []
