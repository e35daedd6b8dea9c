"""The primary that several Sentinels name, in each order of their replies."""

import asyncio
from itertools import permutations
from typing import Any

import pytest

from pydrm.handlers.redis import sentinel
from pydrm.handlers.redis.server import RedisAddress, Sentinels


@pytest.mark.parametrize(
    ("replies", "primary", "is_confirmed"),
    [(("new", "new", "old"), "new", True), (("new", "new", "down"), "new", True), (("a", "b", "down"), "b", False)],
)
def test_the_order_of_replies_does_not_matter(
    monkeypatch: pytest.MonkeyPatch, replies: tuple[str, ...], primary: str, is_confirmed: bool
) -> None:
    async def query(address: Any, *_: object) -> tuple[str, int]:
        if address.host == "down":
            raise sentinel.ConnectionLost("timed out")
        return address.host, 6379

    monkeypatch.setattr(sentinel, "_query", query)
    hold: Any = None

    for order in permutations(replies):
        sentinels = Sentinels(tuple((host, 26379) for host in order), "main", "", "")
        address = RedisAddress("main", 0, False, 0, "", "", sentinels=sentinels)
        found, confirmed_ms = asyncio.run(sentinel.find_primary(address, sentinels, hold, shared=False))

        assert (found[0], bool(confirmed_ms)) == (primary, is_confirmed), order
