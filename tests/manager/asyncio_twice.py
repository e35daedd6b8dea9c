"""
Runs a node after asyncio was unloaded and imported again, as `ddtrace-run` does if gevent is installed.

The argument names the event loop. The first request of a webhook and every request of a poll time out. Prints
the node's problem once both were failing, the webhook's event has arrived, and a checkpoint is saved.
"""

import importlib
import os
import sys

importlib.import_module("asyncio")
LOOP = sys.argv[1]
new_loop = importlib.import_module("uvloop").new_event_loop if LOOP == "uvloop" else None
for name in [name for name in sys.modules if name.lstrip("_").partition(".")[0] == "asyncio"]:
    del sys.modules[name]

import asyncio  # noqa: E402 (the second copy)

from pydrm import HttpPoll, Resource, ResourceManager, Webhook  # noqa: E402


async def until(condition):
    while not condition():
        await asyncio.sleep(0.02)


async def main():
    is_up, delivered = asyncio.Event(), asyncio.Event()

    async def respond(reader, writer):
        if (await reader.read(4)) == b"POST" and is_up.is_set():
            writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
            delivered.set()
        await reader.read()

    server = await asyncio.start_server(respond, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
    drm = ResourceManager(cluster="test", node="a", data_dir=":memory:", lease_ttl=60)

    @drm.handler("counter")
    async def counter(hold):
        hold.ready()
        hold.note_checkpoint(7)
        await asyncio.Event().wait()

    await drm.start()
    options = {"secret": "whsec_" + "A" * 32, "allow": ["127.0.0.1/32"], "retry_schedule": [0.5] * 100}
    await drm.add(Webhook("hook", url=url, topics="#", timeout=0.2, **options))
    await drm.add(HttpPoll("poll", url=url, interval=1, timeout=0.2))
    await drm.add(Resource("counter", kind="counter"))
    await drm.publish("orders", 1)
    for id in ("hook", "poll"):
        await until(lambda id=id: drm.resource(id)["failing_since"])
    is_up.set()
    await delivered.wait()
    await until(lambda: drm.get_checkpoint("counter") == 7)
    print(drm.status()["problem"], flush=True)  # noqa: T201 (the test reads it)
    os._exit(0)  # in such a process, a TaskGroup takes each cancellation for an error


asyncio.run(main(), loop_factory=new_loop)
