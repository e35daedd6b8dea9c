"""The result of a handler's sender, as `Delivered.reply`."""

import asyncio
import json
import logging
import urllib.request
from pathlib import Path

import msgspec
import pytest

from pydrm import Client, Hold, Resource, ResourceManager, Unavailable
from pydrm.admin import AdminServer
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.relay.messages import REPLY_BYTES_MAX, OrderResponse, answer_of, encoded
from pydrm.testing.processes.node import run_cli
from tests.manager.api.senders import Senders, cluster, is_open, run_scenario
from tests.support.waiting import PATIENCE_S, until

RETURNED = {
    "json": {"uids": [1, 2**70], "text": "ä", "none": None},
    "bytes": b"\x00\xff",
    "no bytes": b"",
    "no text": "",
    "false": False,
    "none": None,
    "largest": b"x" * REPLY_BYTES_MAX,
}
DROPPED = {"object": object(), "nan": float("nan"), "surrogate": "\ud800", "too large": b"x" * (REPLY_BYTES_MAX + 1)}


class Repliers(Senders):
    def register(self, drm: ResourceManager) -> None:
        @drm.handler("line")
        async def line(hold: Hold) -> None:
            async def send(data: str | bytes) -> object:
                self.sent.append((hold.node, hold.resource.id, data))
                if data == "hang":
                    await asyncio.Event().wait()
                if data == "lose":
                    context_of(hold).revoke()
                return (RETURNED | DROPPED).get(str(data), "stale")

            hold.on_send(send)
            hold.ready()
            await asyncio.Event().wait()


@pytest.mark.slow
def test_reply_reaches_every_node_and_client(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        handlers = Repliers()
        async with cluster(tmp_path, handlers) as drms:
            await drms["a"].add(Resource("r1", kind="line"))
            await until(lambda: all(is_open(drm, "r1") for drm in drms.values()))
            [assignment] = drms["a"].assignments()
            other = next(drm for name, drm in drms.items() if name != assignment.holder)

            async with AdminServer(other, "127.0.0.1:0") as admin:
                for name, expected in (RETURNED | dict.fromkeys(DROPPED)).items():
                    results = [await drm.send("r1", name) for drm in drms.values()]
                    results.append(await asyncio.to_thread(Client(admin.url).send, "r1", name))
                    assert [(type(one.reply), one.reply) for one in results] == [(type(expected), expected)] * 4, name
                    assert [bool(one.reply_error) for one in results] == [name in DROPPED] * 4, name
                assert len(handlers.sent) == 4 * len(RETURNED | DROPPED)
                # Clients before 0.3.0 pass every field of the response to `Delivered`.
                assert (await asyncio.to_thread(send_as_old_client, admin.url)).keys() == {"node", "token"}
                printed = await asyncio.to_thread(run_cli, "send", "r1", "json", "--json", "--admin", admin.url)
                assert json.loads(printed.stdout)["reply"] == RETURNED["json"]
                printed = await asyncio.to_thread(run_cli, "send", "r1", "too large", "--admin", admin.url)
                assert f"more than {REPLY_BYTES_MAX}" in printed.stdout

            burst = await asyncio.gather(*(other.send("r1", "largest", timeout=PATIENCE_S) for _ in range(100)))
            assert all(one.reply == RETURNED["largest"] for one in burst)

            handlers.sent.clear()
            with pytest.raises(Unavailable):
                await other.send("r1", "hang", timeout=1)
            with pytest.raises(Unavailable, match="the hold ended"):
                await other.send("r1", "lose")
            assert [data for _, _, data in handlers.sent] == ["hang", "lose"]

    run_scenario(scenario)

    dropped = [record for record in caplog.records if getattr(record, "event_name", "") == "send.reply_dropped"]
    assert [record.levelno for record in dropped if record.levelno > logging.DEBUG] == [logging.WARNING]


def send_as_old_client(url: str) -> dict[str, object]:
    body = json.dumps({"id": "r1", "text": "json"}).encode()
    request = urllib.request.Request(f"{url}/v1/send", body, {"Content-Type": "application/json"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return json.load(response)


def test_old_and_new_nodes_decode_each_others_responses() -> None:
    class Released(msgspec.Struct, array_like=True):
        outcome: str
        detail: str = ""
        withheld: int = 0

    assert msgspec.msgpack.decode(encoded(OrderResponse.delivered([1])), type=Released) == Released("delivered")
    assert answer_of(encoded(Released("delivered"))).result("a", 1).reply is None
    assert msgspec.msgpack.decode(encoded(OrderResponse("not-open", is_busy=True)), type=Released).outcome == "not-open"
