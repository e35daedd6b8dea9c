"""
The app of test_redis.py: logs each delivered message to one file, one write per line.

The file is named by REDIS_DIARY, because a PYDRM_ variable would be read as a node setting.
"""

import json
import os
import time

from pydrm import ResourceManager
from pydrm.handlers.redis.pubsub import ChannelMessage
from pydrm.handlers.redis.stream import Entry
from tests.scenarios.acceptance.freezing import allow_freezing


def set_up(drm: ResourceManager) -> None:
    allow_freezing()
    diary = os.open(os.environ["REDIS_DIARY"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    def write(resource: str, token: int, number: int) -> None:
        line = json.dumps({"at_s": time.monotonic(), "resource": resource, "token": token, "number": number})
        os.write(diary, f"{line}\n".encode())

    @drm.on_message("entries")
    async def on_entry(entry: Entry) -> None:
        write(entry.resource.id, entry.token, int(entry.data["n"]))

    @drm.on_message("channels")
    async def on_channel(message: ChannelMessage) -> None:
        write(message.resource.id, message.token, int(message.data))
