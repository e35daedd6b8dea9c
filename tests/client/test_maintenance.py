"""Maintenance calls through `Client`."""

import time
from typing import Any

import pytest

from pydrm import Client
from pydrm.client.failover import NodeResponse, Nodes

LISTING_S = 1.0


def test_slow_node_is_polled_less_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a node with 100,000 resources would list them for most of the time, and hand them over late."""
    now_s = [0.0]
    listings: list[float] = []
    left = [{"id": "r1", "goes_on": True, "why": ""}]

    def sleep(seconds: float) -> None:
        now_s[0] += seconds

    def list_left(nodes: Nodes, path: str) -> Any:
        listings.append(now_s[0])
        now_s[0] += LISTING_S
        return left

    monkeypatch.setattr(time, "monotonic", lambda: now_s[0])
    monkeypatch.setattr(time, "sleep", sleep)
    monkeypatch.setattr(Nodes, "get", list_left)
    monkeypatch.setattr(Nodes, "post", lambda *asked: NodeResponse({"left": left}, False))

    assert Client("http://127.0.0.1:8001").drain("b", timeout=100) == left

    assert 10 < len(listings) * LISTING_S < 25
