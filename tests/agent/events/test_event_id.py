"""`event_id` derives an event's id from the values that identify it at its origin."""

import datetime
from typing import Any
from uuid import UUID

import pytest

from pydrm import ConfigurationError, event_id


@pytest.mark.parametrize("parts", [(), (None,), ("orders", None)])
def test_invalid_id_parts_are_rejected(parts: Any) -> None:
    """Otherwise `event_id("orders", row.get("id"))` would give all rows without an id the same event id."""
    with pytest.raises(ConfigurationError, match="let publish generate one"):
        event_id(*parts)


@pytest.mark.parametrize(
    ("parts", "id"),
    [
        (("orders", 7), "evt_75b512005536607f8286cdcc247f5b09c1131c29"),
        (("",), "evt_fb912574cecad54c6a0bc75b46172350b6374929"),
        ((b"x",), "evt_a90cc454c22a8e830fc3212a7dbc3e4f703350c4"),
        ((1.5,), "evt_fdd838f7cb4ca55eb45ffc7bdc4145395f3c16e5"),
        ((UUID(int=5),), "evt_29293fd855ec3df66c9de751c96aea7c38d5cc0e"),
        ((datetime.date(2031, 5, 1),), "evt_6c3a090d8de4fed447415d906ab5e1c2a95915be"),
    ],
)
def test_an_id_is_the_same_in_every_version(parts: Any, id: str) -> None:
    """During an upgrade two versions publish the same event."""
    assert event_id(*parts) == id
