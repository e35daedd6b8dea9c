"""
This version reads the webhook checkpoints of every release. Those that can run beside it also read its checkpoints.

Releases up to 0.9.2 don't know its key "window". Each release runs a node here, and delivers to a real receiver.
"""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from tests.handlers.webhook.customer import Receiver, hook
from tests.scenarios.built_in_kinds.cluster import run
from tests.scenarios.compatibility.history import unpack_release
from tests.scenarios.compatibility.stored_cluster import RELEASES, ROLLING

pytestmark = pytest.mark.slow

# Each release takes seconds, so the short form has only the first and the last two.
IS_LONG = os.environ.get("PYDRM_SIMULATION") == "long"
TESTED = list(RELEASES) if IS_LONG else [next(iter(RELEASES)), *list(RELEASES)[-2:]]
WITHOUT_WINDOW = list(RELEASES)[: list(RELEASES).index("3ac2443") + 1]

# Starts from a checkpoint, sends an event that is rejected, and prints the checkpoint that the release then saves.
# The first releases have no `set_checkpoint`, so the hold passes both.
PROGRAM = """
import asyncio, json, sys
import pydrm

async def main(definition, checkpoint):
    async def reject(reader, writer):
        await reader.readuntil(b"the payload")
        requests.append(writer)
        writer.write(b"HTTP/1.1 500 Error\\r\\nContent-Length: 0\\r\\n\\r\\n")

    requests, saved = [], asyncio.Queue()
    pydrm.Hold.last_checkpoint = property(lambda hold: checkpoint, lambda hold, value: None)
    pydrm.Hold.note_checkpoint = lambda hold, value: saved.put_nowait(value)
    # Since 0.13.0, a built-in kind calls `Position` instead.
    if (position := sys.modules.get("pydrm.agent.handles.parts.position")) is not None:
        position.Position.read = lambda self: checkpoint
        position.Position.note = lambda self, value: saved.put_nowait(value)
    server = await asyncio.start_server(reject, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
    async with pydrm.ResourceManager(cluster="test", node="a", data_dir="data", lease_ttl=60) as drm:
        await drm.add(pydrm.Resource(definition.pop("id"), **definition | {"url": url}))
        await drm.publish("orders", "the payload")
        print(json.dumps([pydrm.__file__, await asyncio.wait_for(saved.get(), 60), len(requests)]))

asyncio.run(main(*json.load(sys.stdin)))
"""


async def deliver(cluster, checkpoint, status, events):
    """Start from *checkpoint*. Return the number of requests after each second, and the new checkpoint."""
    receiver = Receiver(to_events=(status, {}), takes_s=1)
    drm = await cluster.start_node(lambda drm: None, data_dir=":memory:")
    await drm.add(hook(f"http://{await cluster.serve_http(receiver.respond)}/"))
    await drm.set_checkpoint("hook", checkpoint)
    await asyncio.sleep(1)
    await asyncio.gather(*(drm.publish("orders", {}) for _ in range(events)))
    counts = []
    for wait_s in (0.5, 1, 1):
        await asyncio.sleep(wait_s)
        counts.append(len(receiver.events))
    return counts, drm.get_checkpoint("hook")


@pytest.fixture(scope="module")
def ours():
    """What this version saves about a small receiver that is failing."""
    _, checkpoint = run(deliver, {"failing_s": 100, "window": 3}, 500, 1)
    assert checkpoint["failing_s"] > 100
    assert checkpoint["window"] == 3
    return checkpoint


@pytest.mark.parametrize("release", TESTED)
def test_checkpoints_outlast_an_upgrade_and_a_rollback(release, ours, tmp_path):
    package = unpack_release(release, tmp_path)
    given = json.dumps([hook("http://127.0.0.1/").to_dict(), ours])

    output = subprocess.check_output([sys.executable, "-c", PROGRAM], input=given, text=True, cwd=tmp_path)

    file, theirs, requests = json.loads(output)
    assert file.startswith(str(package))
    assert requests == 1
    if release in ROLLING:
        assert theirs["failing_s"] >= ours["failing_s"]
    # A failing receiver gets one request, and then a whole window.
    counts, _ = run(deliver, theirs, 200, 20)
    assert counts[:2] == [1, 1 + (16 if release in WITHOUT_WINDOW else 3)]
