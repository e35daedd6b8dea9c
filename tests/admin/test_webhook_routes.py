"""The routes of the admin API for webhooks and events."""

import pytest

from tests.admin.fake_manager import FakeManager
from tests.admin.requests import Ask, served


def test_failed_deliveries_are_listed_for_all_webhooks_or_one() -> None:
    async def talk(ask: Ask) -> None:
        status, rows = await ask("GET", "/v1/webhooks/failed")
        assert (status, [row["resource"] for row in rows]) == (200, ["hook", "other"])
        _, [row] = await ask("GET", "/v1/webhooks/failed?resource=hook")
        assert row == {
            "resource": "hook",
            "event": 7,
            "event_id": "evt_7",
            "topic": "orders",
            "attempts": 10,
            "reason": "answered with HTTP status 500",
        }

    served(FakeManager(), talk)


def test_failed_deliveries_are_replayed() -> None:
    """All those of one webhook, or only those of some events."""
    manager = FakeManager()

    async def talk(ask: Ask) -> None:
        asked = {"resource": "hook", "event_ids": ["evt_7"]}
        assert await ask("POST", "/v1/webhooks/replay", json=asked) == (200, {"replayed": 1})
        assert manager.webhooks.replayed == [("hook", ["evt_7"])]

    served(manager, talk)


def test_an_event_is_published() -> None:
    """The answer is that of the manager."""
    manager = FakeManager()

    async def talk(ask: Ask) -> None:
        event = {"topic": "orders", "payload": {"id": 1}, "event_id": "evt_9"}
        response = {"event_id": "evt_9", "matched": 2, "duplicate": False}
        assert await ask("POST", "/v1/events?timeout=3", json=event) == (200, response)
        assert (manager.published, manager.timeouts) == ([("orders", {"id": 1})], [3.0])

    served(manager, talk)


@pytest.mark.parametrize(
    ("path", "body"),
    [("/v1/events", {"topic": "orders"}), ("/v1/events", {"topic": 1, "payload": 2}), ("/v1/webhooks/replay", [])],
)
def test_a_body_of_another_shape_is_refused(path: str, body: object) -> None:
    """The error shows the right shape."""

    async def talk(ask: Ask) -> None:
        status, response = await ask("POST", path, json=body)
        assert (status, response["reason"]) == (400, "invalid")
        assert response["error"].startswith("the body must be")

    served(FakeManager(), talk)
