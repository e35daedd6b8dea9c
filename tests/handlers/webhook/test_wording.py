"""The words for a webhook's failures. An unknown result is stored in those of earlier releases."""

import asyncio
import logging

import pytest

from pydrm import Resource
from pydrm.core.decide.event_store import UNKNOWN
from pydrm.testing.simulation import SimulatedCluster
from pydrm.text.wording import UNKNOWN_RESULT
from tests.handlers.webhook.moves import started


@pytest.mark.parametrize("sender_is", ["current", "older"])
def test_unknown_result_is_reworded_wherever_it_is_shown(sender_is: str, caplog, monkeypatch):
    caplog.set_level(logging.DEBUG, "pydrm")
    if sender_is == "older":
        monkeypatch.setattr("pydrm.handlers.webhook.sender.UNKNOWN_RESULT", UNKNOWN)
    shown: dict[str, object] = {}

    async def publish_and_look(drm) -> None:
        for state in ("retrying", "paused"):
            await drm.publish("orders.created", 1)
            await asyncio.sleep(4)
            assert drm.resource("hook")["state"] == state
            shown[f"{state} row"], shown[f"{state} why"] = drm.resource("hook"), drm.why("hook")
        shown["history"], shown["dead letters"] = drm.history("hook"), await drm.webhooks.failed()

    with SimulatedCluster(1, nodes=1) as cluster:
        cluster.run(1.0)
        cluster.add(Resource.from_dict(cluster.webhook("hook", once=True).to_dict() | {"disable_after": 3}), via="a")
        cluster.receiver_is_silent()
        cluster.run(0.5)

        cluster._send("a", "publish", publish_and_look)
        cluster.run(9.0)

        assert cluster.verify() == []
        stored = [one.reason for one in cluster.nodes["a"].state.event_store.deliveries()]
    assert stored == [f"{UNKNOWN}: no response within 2 s"] * 2
    assert sender_is == "older" or UNKNOWN not in caplog.text
    assert {name: str(text) for name, text in shown.items() if UNKNOWN in str(text)} == {}
    assert [name for name, text in shown.items() if UNKNOWN_RESULT not in str(text)] == []


@pytest.mark.costly
def test_why_points_to_the_dead_letters_once_the_retries_are_used_up():
    cluster, _ = started(retry_schedule=[2])
    with cluster:
        drm = cluster.nodes["a"].manager
        cluster.receiver_fails()
        cluster.publish("e1", via="a")
        cluster.run(1.0)
        assert "will be retried" in drm.why("hook")["because"]

        cluster.run(3.0)

        assert "no event waits for a retry" in drm.why("hook")["because"]
        assert drm.why("hook")["remedy"] == "to send its dead letters again: pydrm webhooks retry hook"
