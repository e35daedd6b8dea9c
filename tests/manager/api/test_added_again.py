"""After `remove` and `add`, some calls don't find a resource until its former holder has closed it, and say so."""

from __future__ import annotations

import asyncio
import contextlib
import threading

import aiohttp
import pytest

from pydrm import Client, ClusterRefused, Resource, ResourceManager
from pydrm.cli.exits import Exit
from pydrm.cli.main import main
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


def skipped(caplog):
    return [record.getMessage() for record in caplog.records if getattr(record, "event_name", "") == "resource.skipped"]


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


@pytest.mark.parametrize("verb", ["pause", "resume"])
def test_pause_and_resume_warn_without_waiting(node, caplog, verb):
    call = getattr(node.client, verb)

    assert call("gone") == []
    assert call("gone", "feed", "other") == ["other"]

    wait_until(lambda: skipped(caplog))
    assert skipped(caplog) == [f"{verb} had no effect: {CLOSING} resource=feed"]


@pytest.mark.parametrize("verb", ["pause", "resume"])
def test_command_line_and_http_route_explain_it_too(node, capsys, verb):
    async def post():
        async with aiohttp.request("POST", f"{node.url}/v1/resources/{verb}", json={"ids": ["feed"]}) as response:
            return response.status, await response.text()

    status, text = asyncio.run(post())
    assert (status, CLOSING in text) == (404, True)

    assert main([verb, "feed", "gone", "other", "--admin", node.url]) == Exit.CONFLICT
    assert f"{CLOSING} (1 more not found); 1 was {verb}d" in " ".join(capsys.readouterr().err.split())
