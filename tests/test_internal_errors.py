"""The check for internal errors must be able to fail."""

from __future__ import annotations

import asyncio
import threading

import pytest

from pydrm.engine.disk.restore import restored
from pydrm.engine.runtime.mailbox import Mailbox
from pydrm.testing.processes import ProcessCluster
from pydrm.text.escaping import one_line
from tests import internal_errors
from tests.virtual_time import VirtualTime
from tests.waiting import collect_garbage


@pytest.mark.plants_bug
@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.parametrize("place", ["mailbox", "callback", "thread", "abandoned task", "cancelled task"])
def test_exception_of_pydrm_is_found(place: str):
    async def main() -> None:
        loop = asyncio.get_running_loop()
        if place == "mailbox":
            Mailbox(loop).post(one_line, None)
        elif place == "callback":
            loop.call_soon(one_line, None)
        elif place != "thread":
            task = loop.create_task(restored(None, None))
        await asyncio.sleep(1)
        if place == "cancelled task":
            task.cancel()

    if place == "thread":
        thread = threading.Thread(target=one_line, args=(None,))
        thread.start()
        thread.join()
    with VirtualTime() as clock:
        clock.run(main())
    collect_garbage()

    [error] = internal_errors.found
    assert "AttributeError" in error


@pytest.mark.plants_bug
def test_bug_in_another_process_is_found():
    with ProcessCluster("a") as cluster:
        cluster["a"]._log_path.write_text("ERROR a bug in the engine of node a")

    assert internal_errors.found == ["node a logged: a bug in the engine of node a"]


def test_exception_of_an_app_is_ignored():
    async def main() -> None:
        asyncio.get_running_loop().call_soon(lambda: one_line(None))
        await asyncio.sleep(0)

    asyncio.run(main())

    assert internal_errors.found == []
