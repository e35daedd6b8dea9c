"""A call that fails over from a blocked node must not take effect there later."""

import asyncio
import contextlib
import threading

import pytest

from pydrm import Client, Resource, ResourceManager
from pydrm.testing.background import Background
from pydrm.testing.ports import Ports
from tests.support.waiting import PATIENCE_S, wait_until


async def job(hold):
    hold.ready()
    await asyncio.Future()


@contextlib.contextmanager
def blocked(drm):
    """Block the event loop of *drm*, as a synchronous driver does that waits for its database."""
    is_blocked, may_continue = threading.Event(), threading.Event()
    drm._running().loop.call_soon_threadsafe(lambda: (is_blocked.set(), may_continue.wait(PATIENCE_S)))
    assert is_blocked.wait(PATIENCE_S)
    try:
        yield
    finally:
        may_continue.set()


@pytest.mark.slow
@pytest.mark.linux
def test_abandoned_add_does_not_undo_a_later_remove():
    with Ports() as ports, Background() as second_thread, Background() as first_thread:
        addresses = {name: f"127.0.0.1:{ports.reserve()}" for name in "ab"}
        shared = {"cluster": "test", "peers": {"b": addresses["b"]}}
        b = ResourceManager(node="b", bind=addresses["b"], **shared)
        a = ResourceManager(node="a", bind=addresses["a"], role="worker", **shared)
        for drm in (a, b):
            drm.handler("job", job, guarded=True)
        second = second_thread.serve(second_thread.start(b))
        first = first_thread.serve(first_thread.start(a))
        at_a, at_b = Client(first, timeout=PATIENCE_S), Client(second, timeout=PATIENCE_S)
        at_a.add(Resource("before", kind="job"))

        with blocked(a):
            Client([first, second]).add(Resource("customer", kind="job"))
            assert at_b.remove("customer") == ["customer"]

        # Node a reads its connections in order, so it would have proposed the abandoned request before these.
        at_a.add(Resource("after", kind="job"))
        wait_until(lambda: at_a.resource("after")["state"] == "open")
        assert [row["id"] for row in at_a.resources()] == ["after", "before"]
