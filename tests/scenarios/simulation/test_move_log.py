"""A resource's lifecycle in the logs, as an on-call operator reads it."""

import logging

import pytest

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import TTL_S, holding, leader


def told(records: list[logging.LogRecord], node: str) -> list[tuple[str, str]]:
    """Return the event and the text of each record of *node* that an app gets at level INFO."""
    return [
        (record.event_name, record.getMessage())  # type: ignore[attr-defined]
        for record in records
        if getattr(record, "node", "") == node and record.levelno >= logging.INFO
    ]


def test_other_nodes_log_the_moves_after_a_kill(caplog: pytest.LogCaptureFixture):
    cluster = holding(9)
    killed = next(name for name in cluster.nodes if name != leader(cluster))
    caplog.set_level(logging.INFO)
    caplog.clear()

    cluster.kill(killed)
    cluster.run(TTL_S + 1)

    assert f"the lease of {killed} expired" in caplog.text
    others = [record for record in caplog.records if getattr(record, "node", "") not in ("", killed)]
    taken = [record for record in others if record.event_name == "resource.taken_over"]  # type: ignore[attr-defined]
    opened = [record for record in others if record.event_name == "resource.opened"]  # type: ignore[attr-defined]
    assert all(f"from {killed}, whose lease expired" in record.getMessage() for record in taken)
    assert sum(getattr(record, "count", 1) for record in taken) == 3
    assert sum(getattr(record, "count", 1) for record in opened) == 3
    # One line on each node, however many resources it has taken over.
    assert len(taken) == len({record.node for record in taken}) < 3  # type: ignore[attr-defined]


def test_stopping_node_logs_the_new_holders(caplog: pytest.LogCaptureFixture):
    cluster = holding(3)
    [resource] = [id for id, [connection] in cluster.third_party.held().items() if connection.host.name == "b"]
    caplog.set_level(logging.INFO)

    cluster.stop("b")
    cluster.run(1.0)

    [(_, text)] = [line for line in told(caplog.records, "b") if line[0] == "resource.handed_over"]
    [record] = [it for it in caplog.records if getattr(it, "event_name", "") == "resource.handed_over"]
    assert text.startswith(f"handed {resource} over to {holder(cluster, resource)}, because this node is stopping")
    assert record.resource == resource  # type: ignore[attr-defined]


def test_restarted_node_does_not_log_moves_of_its_former_process(
    caplog: pytest.LogCaptureFixture,
):
    cluster = holding(9)
    cluster.kill("a")
    cluster.run(TTL_S + 1)
    cluster.kill("b")
    cluster.run(0.1)
    caplog.set_level(logging.INFO)
    caplog.clear()

    cluster.start("b")
    cluster.run(5.0)

    assert "joined" in caplog.text
    about_a = [text for event, text in told(caplog.records, "b") if event == "resource.taken_over" and "from a" in text]
    assert about_a == []


def test_open_failures_and_the_quarantine_are_logged(caplog: pytest.LogCaptureFixture):
    cluster = holding(0)
    caplog.set_level(logging.INFO)

    cluster.third_party_refuses()
    cluster.add(Resource("refused", kind="held"), via="a")
    cluster.run(30.0)

    about = [record for record in caplog.records if getattr(record, "resource", "") == "refused"]
    events = [record.event_name for record in about]  # type: ignore[attr-defined]
    first = events.index("resource.quarantined")
    assert about[first].levelno == logging.INFO
    assert "no node could open it" in about[first].getMessage()
    warned = {record.node for record in about[:first] if record.levelno == logging.WARNING}  # type: ignore[attr-defined]
    assert warned == {"a", "b", "c"}


def test_history_shows_failure_counts_and_errors():
    cluster = holding(0)

    cluster.third_party_refuses()
    cluster.add(Resource("refused", kind="held"), via="a")
    cluster.run(30.0)

    history = cluster.nodes["a"].manager.history("refused")
    first = next(entry for entry in history if entry["happened"] == "moves")
    suspended = next(entry for entry in history if entry["happened"] == "parked")
    rejection = "ConnectionRefusedError: [Errno 111] the third party refused the connection"
    assert first["text"] == f"moving from {first['node']}, which could not open it: 3 failures: {rejection}"
    assert suspended["text"] == f"quarantined: 3 failures: {rejection}"
    assert cluster.nodes["a"].manager.resources()[0]["detail"] == rejection


def holder(cluster: SimulatedCluster, resource: str) -> str:
    return cluster.third_party.held()[resource][0].host.name
