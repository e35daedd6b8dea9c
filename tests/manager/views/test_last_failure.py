"""A failing resource shows its last error while it moves, and while its next holder tries."""

import asyncio
import contextlib
from contextvars import copy_context
from itertools import permutations

import pytest

from pydrm import Resource, Temporary
from pydrm.admin.requests.read_only import IS_READ_ONLY, visible
from pydrm.agent.handles.status.handle_status import STILL_RUNNING
from pydrm.core.state.changes import Cause
from pydrm.core.state.history import Happened, HistoryRow
from pydrm.core.state.records.failures import Failing, Fault
from pydrm.manager.views.rows import resource_row
from pydrm.testing.simulation import SimulatedCluster
from tests.core import build

ERROR = "timeout expired for hunter2"
FAILED = (-1, Happened.FAILS, Cause.REPORTED, "KeyError")


class App:
    """Its database hangs. Like a blocking driver, its handler ignores cancellations while it connects."""

    def __init__(self, on_unfenced="token"):
        self.on_unfenced = on_unfenced
        self.connect_s = 14
        self.is_down = True
        self.nodes = {}

    def set_up(self, drm, host):
        drm.handler("sync", self.sync, on_unfenced=self.on_unfenced)
        self.nodes[drm.status()["node"]] = drm

    async def sync(self, hold):
        if self.is_down:
            connecting = asyncio.ensure_future(asyncio.sleep(self.connect_s))
            for _ in range(3):
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.shield(connecting)
            raise Temporary(ERROR, origin="unknown")
        hold.ready()
        await asyncio.Event().wait()

    def seen(self, node="a"):
        return self.nodes[node].resource("ann"), self.nodes[node].why("ann")


@contextlib.contextmanager
def failing(app):
    with SimulatedCluster(1, set_up=app.set_up) as cluster:
        cluster.run(2.0)
        cluster.add(Resource("ann", kind="sync"), via="a")
        cluster.run(app.connect_s + 1)
        yield cluster


def read_only(value):
    context = copy_context()
    context.run(IS_READ_ONLY.set, True)
    return context.run(visible, value)


@pytest.mark.costly
@pytest.mark.parametrize("on_unfenced", ["token", pytest.param("exit", marks=pytest.mark.slow)])
def test_error_is_shown_throughout_a_move(on_unfenced, caplog):
    app = App(on_unfenced)
    states = set()
    with failing(app) as cluster:
        for _ in range(35):
            cluster.run(1.0)
            row, why = app.seen()
            states.add(row["state"])

            assert row["detail"].count(ERROR) == why["because"].count(ERROR) == 1
            assert ("being cancelled" in row["detail"]) == (row["state"] == "stuck")
            assert "hunter2" not in str(read_only([row, why]))

    logged = {getattr(record, "event_name", ""): record.getMessage() for record in caplog.records}
    assert states == {"retrying", "releasing", "stuck", "opening"}
    assert why["here"].startswith("moved from a, which could not open it")
    stuck, ended, *_ = [one.getMessage() for one in caplog.records if one.event_name == "resource.stuck"]
    assert f"last failure: {ERROR}" in stuck
    assert ended.startswith("no longer stuck")
    assert ("process exits" in logged["resource.close_slow"]) == (on_unfenced == "exit")


@pytest.mark.costly
def test_error_outlives_its_node_and_ends_with_the_failure():
    app = App()
    with failing(app) as cluster:
        holder = app.seen()[0]["holder"]
        other = min(app.nodes.keys() - {holder})
        cluster.kill(holder)
        cluster.run(8.0)
        row, _ = app.seen(other)
        assert (row["state"], row["detail"]) == ("opening", f"last failure: {ERROR}")

        app.is_down = False
        cluster.run(25.0)
        row, why = app.seen(other)
        assert (row["state"], row["detail"], why["because"]) == ("open", "", "")


@pytest.mark.parametrize(
    ("rows", "detail"),
    [
        ([(1, Happened.MOVES, Cause.GIVEN_UP, "2 failures: refused, reset")], "last failure: refused, reset"),
        ([(1, Happened.SUSPENDED, Cause.SUSPENDED, "1 failure: refused")], "last failure: refused"),
        ([FAILED, (1, Happened.ASSIGNED, Cause.EXPIRED, "3 s")], "last failure: KeyError"),
        ([FAILED, (1, Happened.FAILS, Cause.REPORTED, f"the handler {STILL_RUNNING}")], "last failure: KeyError"),
        ([(-60, Happened.FAILS, Cause.REPORTED, "an error of another origin")], ""),
    ],
)
def test_only_errors_of_the_present_failure_are_taken_from_the_history(rows, detail):
    """Each row begins with its seconds since the origin has applied."""
    state = build.cluster("a", resources=["ann"]).state
    state.failing.put("ann", Failing("ann", since_ms=1, fault=Fault(), origin_since_ms=100_000))
    for after_s, happened, cause, text in rows:
        at_ms = 100_000 + 1000 * after_s
        state.history.add(HistoryRow(state.history.next_number, at_ms, "ann", happened, cause, detail=text))

    assert resource_row(state, "ann")["detail"] == detail


ERROR_ROWS = {
    "KeyError": (Happened.FAILS, Cause.REPORTED, "KeyError"),
    "timeout": (Happened.FAILS, Cause.REPORTED, "waiting for a thread; last failure: timeout"),
    "refused": (Happened.MOVES, Cause.GIVEN_UP, "2 failures: refused"),
}


@pytest.mark.parametrize("first_ms", [10_000, 100_000], ids=["earlier origin", "same origin"])
@pytest.mark.parametrize(("first", "second"), list(permutations(ERROR_ROWS, 2)))
def test_each_resource_shows_the_later_of_its_two_errors(first, second, first_ms):
    state = build.cluster("a", resources=["ann", "bob"]).state
    for id, errors in {"ann": (first, second), "bob": (second, first)}.items():
        state.failing.put(id, Failing(id, since_ms=1, fault=Fault(), origin_since_ms=100_000))
        for at_ms, error in zip((first_ms, 101_000), errors, strict=True):
            happened, cause, text = ERROR_ROWS[error]
            state.history.add(HistoryRow(state.history.next_number, at_ms, id, happened, cause, detail=text))

    assert resource_row(state, "ann")["detail"] == f"last failure: {second}"
    assert resource_row(state, "bob")["detail"] == f"last failure: {first}"
