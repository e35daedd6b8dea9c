"""Edited budgets in simulated clusters: deploys, canaries, changes at run time, and upgrades."""

import pytest

from pydrm.core.decide import protocol
from pydrm.testing.simulation import SimulatedCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster():
    with SimulatedCluster(1) as cluster:
        yield cluster
        assert cluster.verify() == []


def deploy(cluster, names, connections, *, group="api", budgets=None, **settings):
    for name in names:
        cluster.run(1.0)
        cluster.stop(name)
        cluster.run(1.0)
        cluster.nodes[name].settings = {"budgets": budgets or {group: {"connections": connections}}, **settings}
        cluster.start(name)
        cluster.run(2.0)


def limits(cluster):
    return {row["group"]: row["connections"] for row in cluster.nodes["a"].manager.budgets.list()}


def set_at_run_time(cluster, connections):
    node = cluster.nodes["a"]
    node.host.app.create_task(node.manager.budgets.set("api", connections=connections))
    cluster.run(2.0)


def warnings_of(caplog, node):
    return [record.event_name for record in caplog.records if getattr(record, "node", "") == node]


def test_edit_waits_for_the_deploy_and_a_rollback_reverts_it(cluster, caplog):
    deploy(cluster, "abc", 5)

    deploy(cluster, "a", 2)
    assert (limits(cluster), warnings_of(caplog, "a")) == ({"api": 5}, ["config.pending"])
    deploy(cluster, "bc", 2)
    assert (limits(cluster), warnings_of(caplog, "a")) == ({"api": 2}, ["config.pending", "config.applied"])

    deploy(cluster, "abc", 5)
    assert limits(cluster) == {"api": 5}


@pytest.mark.parametrize("apply_on_deploy", [False, True])
def test_change_at_run_time_stays_until_the_configuration_has_equalled_it(cluster, caplog, apply_on_deploy):
    deploy(cluster, "abc", 5, apply_on_deploy=apply_on_deploy)
    set_at_run_time(cluster, 20)

    deploy(cluster, "abc", 2, apply_on_deploy=apply_on_deploy)
    assert (limits(cluster), warnings_of(caplog, "a")) == ({"api": 20}, ["config.differs"])

    set_at_run_time(cluster, 2)
    deploy(cluster, "abc", 3, apply_on_deploy=apply_on_deploy)
    assert limits(cluster) == {"api": 3}


@pytest.mark.parametrize(("stored", "edited"), [(5, 2), (20, 20)], ids=["as configured", "differs"])
def test_budget_from_protocol_9_follows_edits_if_it_was_as_configured(cluster, monkeypatch, stored, edited):
    with monkeypatch.context() as patch:
        patch.setattr(protocol, "PROTOCOL", 9)
        deploy(cluster, "abc", 5)
        set_at_run_time(cluster, stored)
        assert cluster.nodes["a"].state.settings.protocol == 9
    cluster.nodes["a"].host.app.create_task(cluster.nodes["a"].manager.finish_upgrade())
    cluster.run(3.0)
    assert limits(cluster) == {"api": stored}

    deploy(cluster, "abc", 2)

    assert limits(cluster) == {"api": edited}


def test_budget_that_is_named_like_a_url_is_edited_for_its_host_too(cluster):
    deploy(cluster, "abc", 5, group="api.example.com:443")

    deploy(cluster, "abc", 2, group="api.example.com:443")

    assert limits(cluster) == {"api.example.com:443": 2, "api.example.com": 2}


def test_two_budgets_for_one_host_do_not_overwrite_each_other(cluster):
    budgets = {"api.example.com:443": {"connections": 5}, "api.example.com": {"connections": 2}}
    deploy(cluster, "abc", None, budgets=budgets)

    seen = []
    for _ in range(20):
        cluster.run(0.1)
        seen.append(limits(cluster))

    assert seen == [{"api.example.com:443": 5, "api.example.com": 2}] * 20
