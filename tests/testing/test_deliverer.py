"""The fixtures and `check_kind` run a handler that calls `deliverer`, together with its callback."""

import asyncio
import threading
import warnings

import pytest

from pydrm import Elsewhere, Fenced, Permanent, Resource, ResourceManager
from pydrm.testing.conformance import check_kind
from tests.support.virtual_time import VirtualTime

RESOURCE = Resource("r", kind="mine")


async def save(message):
    if message.data == "invalid":
        raise Permanent("skip it")
    await message.publish("saved", message.data)


def save_in_thread(message):
    assert threading.current_thread() is not threading.main_thread()
    if message.data == "invalid":
        raise Permanent("skip it")
    message.publish("saved", message.data)


def manager(callback, on_error="retry"):
    drm = ResourceManager(cluster="c", node="a")
    drm.on_message("save", on_error=on_error)(callback)
    return drm


@pytest.mark.parametrize("given", [manager, lambda callback: {"save": callback}], ids=["manager", "mapping"])
@pytest.mark.parametrize("callback", [save, save_in_thread])
@pytest.mark.parametrize("is_blocking", [False, True])
def test_fixture_calls_the_callback_until_the_hold_ends(pydrm_hold, given, callback, is_blocking):
    hold = pydrm_hold(callbacks=given(callback))
    deliver = (hold.blocking() if is_blocking else hold).deliverer("save", redelivered=True)
    call = deliver if is_blocking else lambda data: asyncio.run(deliver(data))

    for data in (1, "invalid", 2):
        call(data)
    hold.end()

    with pytest.raises(Fenced if is_blocking else asyncio.CancelledError):
        call(3)
    assert hold.published == [("saved", 1), ("saved", 2)]


def test_fixture_records_what_the_callback_does_and_raises_its_bugs(pydrm_hold):
    async def callback(message):
        await message.reply("hello")
        message.reconnect("gap")
        message.fail(error)
        raise KeyError(message.state)

    error, hold = Permanent("revoked"), pydrm_hold(callbacks={"save": callback})

    with pytest.raises(KeyError):
        asyncio.run(hold.deliverer("save")(1))
    assert (hold.sent, hold.reconnects_asked, hold.failures) == (["hello"], ["gap"], [error])


def test_fixture_rejects_what_a_node_does(pydrm_hold):
    with pytest.raises(Elsewhere, match="no callback 'save'"):
        pydrm_hold().deliverer("save")
    with pytest.raises(Permanent, match="on_error"):
        pydrm_hold(callbacks=manager(save, "skip")).deliverer("save", redelivered=True)


def test_field_named_callbacks_stays_a_field(pydrm_hold):
    assert pydrm_hold(callbacks={"url": "x"}).resource["callbacks"] == {"url": "x"}


def test_subclass_of_a_hold_may_use_the_name(pydrm_hold):
    class Own(type(pydrm_hold())):
        pass

    hold = Own(RESOURCE)
    hold.deliverer = "a courier"

    assert hold.deliverer == "a courier"


class Server:
    is_up, sessions = False, 0

    async def start(self):
        self.is_up = True

    async def stop(self):
        self.is_up = False

    def is_held(self):
        return self.sessions > 0

    async def session(self, hold, on_message):
        self.sessions += 1
        try:
            while self.is_up:
                hold.ready()
                await on_message("tick")
                await asyncio.sleep(0.05)
            raise ConnectionError("the server is down")
        finally:
            self.sessions -= 1


def check(handler, server, **options):
    with VirtualTime() as clock, pytest.MonkeyPatch.context() as patch:
        patch.setattr("pydrm.system.clock.SystemClock.now", lambda self: clock.now())
        clock.run(check_kind(handler, RESOURCE, server, **options))


def test_check_kind_runs_the_callback():
    server, received = Server(), []

    async def handler(hold):
        await server.session(hold, hold.deliverer("save", redelivered=True))

    with warnings.catch_warnings(record=True, action="always", category=RuntimeWarning) as caught:
        check(handler, server, callbacks=manager(lambda message: received.append(message.data)))

    assert set(received) == {"tick"} and caught == []
    with pytest.raises(AssertionError, match="no callback 'save'"):
        check(handler, server)


@pytest.mark.parametrize("action", ["always", "error"])
def test_check_kind_only_warns_of_a_task_that_is_left_running(action, caplog):
    server, tasks = Server(), []

    async def pool_of_the_app():
        await asyncio.Event().wait()

    async def handler(hold):
        tasks.append(asyncio.create_task(pool_of_the_app()))
        await server.session(hold, lambda data: asyncio.sleep(0))

    with warnings.catch_warnings(record=True, action=action, category=RuntimeWarning) as caught:
        check(handler, server)

    assert ["pool_of_the_app" in str(one.message) for one in caught] == [True] * (action == "always")
    assert "pool_of_the_app" in caplog.text
