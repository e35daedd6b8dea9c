"""After `remove` and `add`, the former holder may still be closing. Calls act on the new definition."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import aiohttp
import pytest

from pydrm import Client, ClusterRefused, Resource, ResourceManager
from pydrm.core.decide import protocol
from pydrm.testing.background import Background
from tests.support.waiting import until, wait_until

CLOSING = "'feed' was removed and added again, and its former holder is still closing it; retry shortly"


class Node:
    """A node on which "feed" was removed and added again. Its former handler stays until `finish_closing`."""

    def __init__(self, background):
        self._may_close = threading.Event()
        drm = ResourceManager(cluster="test", node="a")
        drm.handler("job", self._job, guarded=True)
        self.url = background.serve(background.start(drm))
        self.client = Client(self.url, timeout=60)
        wait_until(lambda: drm._node.engine.state.settings.protocol == protocol.PROTOCOL)
        self.client.add(Resource("feed", kind="job"), Resource("other", kind="job"))
        wait_until(lambda: self.client.resource("feed")["state"] == "open")
        self.client.remove("feed")
        self.client.add(Resource("feed", kind="job"))

    def finish_closing(self):
        self._may_close.set()

    async def _job(self, hold):
        hold.ready()
        try:
            await asyncio.Future()
        finally:
            while hold.resource.id == "feed" and not self._may_close.is_set():
                with contextlib.suppress(asyncio.CancelledError):
                    await until(self._may_close.is_set)


@pytest.fixture
def node(request, monkeypatch):
    # The newest protocol that the node activates.
    monkeypatch.setattr(protocol, "PROTOCOL", getattr(request, "param", protocol.PROTOCOL))
    with Background() as background:
        node = Node(background)
        yield node
        node.finish_closing()


under_protocol_9 = pytest.mark.parametrize("node", [9], indirect=True)


def rejection(call, *arguments):
    with pytest.raises(ClusterRefused) as raised:
        call(*arguments)
    assert raised.value.reason == "not-found"
    return str(raised.value)


def test_pause_and_set_checkpoint_do_not_wait_for_the_former_holder(node):
    client = node.client

    assert client.pause("gone", "feed", "other") == ["feed", "other"]
    client.set_checkpoint("feed", 7)
    assert client.get_checkpoint("feed") == 7
    node.finish_closing()

    wait_until(lambda: client.resource("feed")["state"] == "paused")
    assert client.get_checkpoint("feed") == 7


def test_resume_undoes_that_pause(node):
    node.client.pause("feed")

    assert node.client.resume("feed") == ["feed"]
    node.finish_closing()

    wait_until(lambda: node.client.resource("feed")["state"] == "open")


def test_why_says_what_it_waits_for(node):
    assert node.client.why("feed")["because"].startswith("it was removed and added again, and waits for a to close")


@under_protocol_9
def test_errors_name_the_former_holder_and_a_retry_works(node):
    client = node.client

    assert CLOSING in rejection(client.set_checkpoint, "feed", 7)
    assert CLOSING in rejection(client.clear_checkpoint, "feed")
    assert CLOSING in rejection(client.move, "feed", "a")

    node.finish_closing()
    wait_until(lambda: client.resource("feed")["state"] == "open")
    client.move("feed", "a")
    client.set_checkpoint("feed", 7)
    assert client.get_checkpoint("feed") == 7
    assert client.pause("feed") == ["feed"]


def test_other_causes_keep_their_explanation(node):
    client = node.client
    assert "there is no resource 'gone'" in rejection(client.clear_checkpoint, "gone")
    assert "no node is called z" in rejection(client.move, "other", "z")

    client.remove("feed")

    assert "there is no resource 'feed'" in rejection(client.move, "feed", "a")


@under_protocol_9
def test_pause_waits_for_the_former_holder(node):
    with ThreadPoolExecutor(1) as pool:
        pausing = pool.submit(node.client.pause, "gone", "feed", "other")
        wait_until(lambda: node.client.resource("other")["state"] == "paused")
        assert not pausing.done()

        node.finish_closing()

        assert pausing.result() == ["feed", "other"]
    wait_until(lambda: node.client.resource("feed")["state"] == "paused")


@under_protocol_9
def test_pause_that_times_out_names_the_former_holder(node):
    async def post():
        url = f"{node.url}/v1/resources/pause?timeout=0.5"
        async with aiohttp.request("POST", url, json={"ids": ["feed", "other"]}) as response:
            return response.status, await response.text()

    status, text = asyncio.run(post())

    assert (status, CLOSING in text) == (404, True)
    wait_until(lambda: node.client.resource("other")["state"] == "paused")


@under_protocol_9
def test_resume_does_not_wait_because_the_resource_is_not_paused(node):
    assert node.client.resume("gone", "feed", "other") == ["feed", "other"]
