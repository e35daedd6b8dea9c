"""One customer's async code blocks the event loop of whichever node holds its resource."""

import asyncio
import time
from pathlib import Path

import pytest

from pydrm import Client, Hold, Resource, ResourceManager
from tests.scenarios.acceptance.scenario import PATIENCE_S, make_scenario, with_app
from tests.support.waiting import wait_until

PROGRAM = with_app("tests.scenarios.acceptance.test_blocking_callback:set_up")


def set_up(drm: ResourceManager) -> None:
    async def orders(hold: Hold) -> None:
        hold.ready()
        await asyncio.sleep(0.5)
        if seconds := hold.resource["seconds"]:
            await send_invoice(hold, seconds)
        await asyncio.Event().wait()

    async def send_invoice(hold: Hold, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (the mistake under test)
        with Path(hold.resource["log"]).open("a") as log:  # noqa: ASYNC230 (likewise)
            log.write(f"{hold.node}\n")

    drm.handler("guarded", orders, guarded=True)
    drm.handler("unguarded", orders)


def test_ten_seconds_close_no_connection(tmp_path: Path):
    log = tmp_path / "invoices"
    with make_scenario(tmp_path, resources=12, program=PROGRAM, lease_ttl_s=3.0) as scenario:
        scenario.start_all()
        began_s = time.monotonic()

        Client(scenario.cluster["a"].admin).add(Resource("ann", kind="guarded", seconds=10, log=str(log)))
        wait_until(lambda: log.exists() and log.read_text())

        assert scenario.diary.gaps(scenario.ids, began_s) == []
        assert "by send_invoice (line" in scenario.cluster[log.read_text().strip()].log()


@pytest.mark.parametrize("kind", ["guarded", "unguarded"])
def test_code_that_hangs_is_quarantined_after_two_nodes(tmp_path: Path, kind: str):
    """The loops never return. With the unguarded kind the processes exit, and five voters survive that."""
    names = "abcde"
    with make_scenario(tmp_path, names, resources=10, program=PROGRAM, settings={"stall_timeout": 3}) as scenario:
        scenario.start_all()
        clients = {name: Client(scenario.cluster[name].admin, timeout=PATIENCE_S) for name in names}

        clients["a"].add(Resource("ann", kind=kind, seconds=3600, log=""))
        wait_until(lambda: sum("ann is quarantined for 60 s" in scenario.cluster[name].log() for name in names) >= 3)

        blocked = [name for name in names if "ran out, because the event loop" in scenario.cluster[name].log()]
        others = [name for name in names if name not in blocked]
        scenario.settle(others, time.monotonic())
        client = clients[others[0]]
        row = client.resource("ann")
        assert (len(blocked), row["state"], row["origin"]) == (2, "quarantined", "app")
        assert row["detail"].startswith("send_invoice (line")
        assert "blocked the event loop" in scenario.cluster[others[0]].cli("why", "ann").stdout

        client.add(Resource("ann", kind=kind, seconds=0))
        wait_until(lambda: client.resource("ann")["state"] == "open")
        assert scenario.diary.overlaps() == []
