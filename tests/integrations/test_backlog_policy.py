"""When `BacklogTable` moves events, without a database."""

import asyncio
from datetime import timedelta
from unittest import mock

import pytest

from pydrm import ConfigurationError, ResourceManager, WebhookBacklog
from pydrm.core.state.records import events
from pydrm.integrations.postgres import BacklogTable, Database
from pydrm.integrations.postgres import backlog_policy as policy
from pydrm.integrations.postgres.backlog_policy import Health, excess_of, health_of, room_of, usage_of
from pydrm.integrations.postgres.backlog_rows import CREATE
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.built_in_kinds.receiver import Receiver
from tests.scenarios.docs.pages import ROOT


def backlog(pending=0, *, untried=0, size=0, dead_letters=0, offloaded=0):
    return WebhookBacklog("ann", pending, untried, size, dead_letters, offloaded, 0, None)


def test_policy_knows_the_limits_of_the_store():
    assert (policy.EVENTS_MAX, policy.BYTES_MAX) == (events.EVENTS_MAX, events.PAYLOADS_BYTES_MAX)


def test_manual_prints_the_table():
    assert CREATE.format(table="pydrm.backlogs") in (ROOT / "docs/reference/postgres.md").read_text()


@pytest.mark.parametrize(
    ("state", "failing_s", "expected"),
    [
        ("open", None, Health.WORKING),
        ("retrying", None, Health.WORKING),
        ("retrying", 9, Health.FAILING),
        ("opening", 10, Health.DOWN),
        ("paused", None, Health.HALTED),
        ("paused", 10, Health.HALTED),
        ("waiting", None, Health.HALTED),
    ],
)
def test_health_follows_the_row(state, failing_s, expected):
    row = {"state": state, "failing_since": None if failing_s is None else 1000 - failing_s}

    assert health_of(row, now=1000) is expected


@pytest.mark.parametrize(
    ("waiting", "health", "expected"),
    [
        pytest.param(backlog(49_000), Health.WORKING, 0, id="a working receiver slows its publisher"),
        pytest.param(backlog(1999), Health.DOWN, 0, id="a short outage needs no database"),
        pytest.param(backlog(2000), Health.DOWN, 1997, id="many events"),
        pytest.param(backlog(20, size=5 * 2**20), Health.HALTED, 17, id="large events"),
        pytest.param(backlog(20, dead_letters=2000), Health.DOWN, 17, id="dead letters take room"),
        pytest.param(backlog(2000), Health.FAILING, 0, id="a few rejections"),
        pytest.param(backlog(12_500), Health.FAILING, 12_497, id="a burst"),
        pytest.param(backlog(22, offloaded=1), Health.DOWN, 0, id="too few to follow"),
        pytest.param(backlog(23, offloaded=1), Health.DOWN, 20, id="following the others"),
    ],
)
def test_excess(waiting, health, expected):
    assert excess_of(waiting, health, usage_of([waiting])) == expected


@pytest.mark.parametrize(
    ("waiting", "returning", "expected"),
    [
        pytest.param(backlog(199, untried=199), 1, 200, id="the receiver keeps up"),
        pytest.param(backlog(200, untried=200), 1, 0, id="it is busy"),
        pytest.param(backlog(5000), 1, 200, id="rejected events don't block the rest"),
        pytest.param(backlog(5000), 2, 0, id="they have used the share"),
        pytest.param(backlog(60, untried=60, size=13 * 2**20), 1, 0, id="large events"),
        pytest.param(backlog(), 5000, 10, id="a mass recovery"),
    ],
)
def test_room(waiting, returning, expected):
    assert room_of(waiting, returning) == expected


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("database", "postgresql://localhost/app"),
        ("table", ""),
        *(("max_age", value) for value in (0, "7 days", True, float("nan"), timedelta.max)),
    ],
)
def test_invalid_argument_is_rejected(name, value):
    arguments = {"database": Database("postgresql://localhost/app"), name: value}

    with pytest.raises(ConfigurationError, match=name):
        BacklogTable(ResourceManager(cluster="c", node="a"), **arguments)


@pytest.mark.parametrize("is_added", [False, True])
@pytest.mark.parametrize("created", ["before the start", "after the webhook"])
@with_cluster
async def test_missing_resource_is_logged_once(cluster, monkeypatch, created, is_added):
    async def idle(self, hold):
        await asyncio.Event().wait()

    monkeypatch.setattr(BacklogTable, "_run", idle)
    database, receiver = Database("postgresql:///unused"), await Receiver().start(cluster)

    def register(drm):
        if created == "before the start":
            # A module that is being imported has no running event loop.
            with mock.patch("asyncio.get_running_loop", side_effect=RuntimeError):
                BacklogTable(drm, database)

    drm = await cluster.start_node(register)
    await drm.add(receiver.webhook("ann"))
    await asyncio.sleep(1)
    if created == "after the webhook":
        BacklogTable(drm, database)
    if is_added:
        await drm.add(BacklogTable.resource)
    await asyncio.sleep(15)
    assert len(cluster.logged("postgres.not_added")) == (not is_added)

    await drm.add(receiver.webhook("bob"))
    await asyncio.sleep(15)
    assert len(cluster.logged("postgres.not_added")) == (not is_added)
