"""The state machine recognizes a defunct webhook from the pause and the checkpoint that its dispatcher writes."""

import pytest

from pydrm import Resource
from pydrm.core.state.records import events
from pydrm.testing.simulation import SimulatedCluster


@pytest.mark.parametrize(("defunct_after_s", "fields"), [(3, {}), (3600, {"disable_after": 3})])
def test_failing_webhook_becomes_defunct(monkeypatch: pytest.MonkeyPatch, defunct_after_s: int, fields: dict):
    monkeypatch.setattr(events, "DEFUNCT_AFTER_S", defunct_after_s)
    with SimulatedCluster(1, nodes=1) as cluster:
        cluster.run(1.0)
        webhook = cluster.webhook("hook", once=False, ordered=False)
        cluster.add(Resource.from_dict({**webhook.to_dict(), **fields}), via="a")
        cluster.receiver_fails()
        state = cluster.nodes["a"].state
        assert state is not None

        defunct = []
        for number in range(10):
            cluster.publish(f"event-{number}", via="a")
            cluster.run(1.0)
            defunct.append([*state.event_store.defunct])

        assert (defunct[1], defunct[-1]) == ([], ["hook"])
