"""`pydrm.log_context` in each place where the application's code runs."""

import asyncio
import logging

from pydrm import BlockingHold, Hold, Resource, ResourceManager, log_context
from pydrm.cli.output.logs import Lines
from tests.manager.api.senders import run_scenario
from tests.support.waiting import until


def test_application_code_knows_its_resource_and_token() -> None:
    drm = ResourceManager(cluster="test", node="a")
    seen: list[tuple[str, bool]] = []
    lines: list[str] = []

    def note(place: str, hold: Hold) -> None:
        seen.append((place, log_context() == {"resource": hold.resource.id, "token": hold.token, "node": "a"}))

    @drm.on_assigned
    async def assigned(hold: Hold) -> None:
        note("assigned", hold)

    @drm.on_released
    async def released(hold: Hold) -> None:
        note("released", hold)

    @drm.handler("mine")
    async def mine(hold: Hold) -> None:
        async def send(data: str | bytes) -> None:
            note("send", hold)
            lines.append(Lines().format(logging.makeLogRecord({"name": "shop", "msg": "sending"})))

        await asyncio.to_thread(note, "thread", hold)
        hold.on_send(send)
        hold.on_reconnect(lambda why: note("reconnect", hold))
        hold.ready()
        await asyncio.Event().wait()

    async def scenario() -> None:
        async with drm:
            await drm.add(Resource(id, kind="mine") for id in ("r1", "r2"))
            for id in ("r1", "r2"):
                token = (await drm.send(id, "x")).token
                await drm.reconnect(id)
                assert lines[-1].endswith(f"shop: sending resource={id} token={token} node=a")
                assert log_context() == {}

    run_scenario(scenario)

    assert sorted(seen) == [
        (place, True) for place in ("assigned", "reconnect", "released", "send", "thread") for _ in "12"
    ]


def test_plain_functions_know_their_resource() -> None:
    drm = ResourceManager(cluster="test", node="a")

    @drm.source("list")
    class List:
        def fetch_resources(self) -> list[Resource]:
            return [Resource(f"of {log_context()['resource']}", kind="mine")]

    @drm.handler("mine")
    def mine(hold: BlockingHold) -> None:
        hold.on_send(lambda data: log_context()["resource"])
        hold.ready()
        hold.wait()

    async def scenario() -> None:
        async with drm:
            await drm.add(Resource("s1", kind="source.list"))
            await until(lambda: drm.get("of s1"))
            assert (await drm.send("of s1", "x")).reply == "of s1"

    run_scenario(scenario)
