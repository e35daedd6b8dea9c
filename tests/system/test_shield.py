"""`shielded` with one caller that is cancelled and one that stays."""

import asyncio

import pytest

from pydrm.system.shield import shielded
from tests.engine.loops import on_a_loop


@on_a_loop
async def test_failure_reaches_the_remaining_caller_and_is_not_logged(caplog: pytest.LogCaptureFixture):
    future = asyncio.get_running_loop().create_future()
    leaves, stays = (asyncio.create_task(shielded(future)) for _ in range(2))
    await asyncio.sleep(0)
    leaves.cancel()
    await asyncio.wait([leaves])

    future.set_exception(OSError("down"))

    with pytest.raises(OSError, match="down"):
        await stays
    assert leaves.cancelled()
    assert "shielded future" not in caplog.text
