"""`SendSlots`: silent resources leave room for the others."""

import pytest

from pydrm.agent.relay.relay import DATA_BYTES_MAX
from pydrm.agent.relay.send_slots import SendSlots
from pydrm.engine.links.rpc import OUTSTANDING_BYTES_MAX, OUTSTANDING_MAX


def fill(slots: SendSlots, resources: list[str], size: int) -> int:
    return sum(slots.take(resource, size) for _ in range(OUTSTANDING_MAX) for resource in resources)


@pytest.mark.parametrize("size", [10, DATA_BYTES_MAX])
@pytest.mark.parametrize("silent", [1, 2, 10])
def test_silent_resources_leave_room(silent: int, size: int):
    slots = SendSlots()

    taken = fill(slots, [f"silent-{number}" for number in range(silent)], size)

    assert taken < OUTSTANDING_MAX and (taken + 1) * size <= OUTSTANDING_BYTES_MAX
    assert slots.take("healthy", size)


def test_one_resource_has_256_slots_again_after_freeing_them():
    slots = SendSlots()

    for _ in range(3):
        assert fill(slots, ["ann"], 10) == 256
        for _ in range(256):
            slots.free("ann", 10)
