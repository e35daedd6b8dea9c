"""After `remove` and `add`, the former holder may still be closing. `pause` waits, and other calls say so."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import aiohttp
import pytest

from pydrm import Client, ClusterRefused, Resource, ResourceManager
from pydrm.testing.background import Background
from tests.waiting import until, wait_until

CLOSING = "'feed' was removed and added again, and its former holder is still closing it; retry shortly"


class Node:
    """A node on which "feed" was removed and added again. Its former handler stays until `finish_closing`."""

    def __init__(self, background):
        self._may_close = threading.Event()
        drm = ResourceManager(cluster="test", node="a")
        drm.handler("job", self._job, guarded=True)
        self.url = background.serve(background.start(drm))
        self.client = Client(self.url, timeout=60)
        self.client.finish_upgrade()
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
def node():
    with Background() as background:
        node = Node(background)
        yield node
        node.finish_closing()


def rejection(call, *arguments):
    with pytest.raises(ClusterRefused) as raised:
        call(*arguments)
    assert raised.value.reason == "not-found"
    return str(raised.value)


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


def test_pause_waits_for_the_former_holder(node):
    with ThreadPoolExecutor(1) as pool:
        pausing = pool.submit(node.client.pause, "gone", "feed", "other")
        wait_until(lambda: node.client.resource("other")["state"] == "paused")
        assert not pausing.done()

        node.finish_closing()

        assert pausing.result() == ["feed", "other"]
    wait_until(lambda: node.client.resource("feed")["state"] == "paused")


def test_pause_that_times_out_names_the_former_holder(node):
    async def post():
        url = f"{node.url}/v1/resources/pause?timeout=0.5"
        async with aiohttp.request("POST", url, json={"ids": ["feed", "other"]}) as response:
            return response.status, await response.text()

    status, text = asyncio.run(post())

    assert (status, CLOSING in text) == (404, True)
    wait_until(lambda: node.client.resource("other")["state"] == "paused")


def test_resume_does_not_wait_because_the_resource_is_not_paused(node):
    assert node.client.resume("gone", "feed", "other") == ["feed", "other"]
