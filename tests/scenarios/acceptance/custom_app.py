"""
The app of test_custom.py: the example kinds, logging everything they receive to one file.

Each line is a single write, so killed processes leave complete lines. The file is named by CUSTOM_DIARY, because a
PYDRM_ variable would be read as a node setting.
"""

import json
import os
import time
from typing import Any

from examples.mqtt import hold_mqtt, line_of
from examples.nightly import hold_nightly
from examples.postgres_listen import hold_listen
from pydrm import Hold, Message, ResourceManager
from tests.scenarios.acceptance.freezing import allow_freezing


def set_up(drm: ResourceManager) -> None:
    allow_freezing()
    diary = os.open(os.environ["CUSTOM_DIARY"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    class Lines:
        """A stand-in for the examples' line queue."""

        def __init__(self, hold: Hold) -> None:
            self._hold = hold

        async def put(self, text: str) -> None:
            hold = self._hold
            line = {
                "at_s": time.monotonic(),
                "node": hold.node,
                "resource": hold.resource.id,
                "token": hold.token,
                "text": text,
            }
            os.write(diary, f"{json.dumps(line)}\n".encode())

    @drm.on_message
    async def on_reading(message: Message) -> None:
        await Lines(message.hold).put(line_of(message))

    @drm.handler("mqtt")
    async def mqtt(hold: Hold) -> None:
        await hold_mqtt(hold, on_reading)

    @drm.handler("listen")
    async def listen(hold: Hold) -> None:
        lines: Any = Lines(hold)
        await hold_listen(hold, lines)

    @drm.handler("nightly")
    async def nightly(hold: Hold) -> None:
        lines = Lines(hold)

        async def job(night: int, node: str, again: bool) -> None:
            await lines.put(f"{night} {'again' if again else 'anew'}")

        await hold_nightly(hold, job)
