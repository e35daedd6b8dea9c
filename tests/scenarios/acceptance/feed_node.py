"""
The app of the websocket tests: a callback that logs each message.

Each message is a JSON line in FEED_DIARY/NODE.jsonl with time, resource, token and id. A line is a single write, so it
survives an immediate kill.
"""

import json
import os
import time
from pathlib import Path

from pydrm import Message, ResourceManager
from tests.scenarios.acceptance.freezing import allow_freezing


def set_up(drm: ResourceManager) -> None:
    allow_freezing()
    node = drm.status()["node"]
    path = Path(os.environ["FEED_DIARY"]) / f"{node}.jsonl"
    diary = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    @drm.on_message("write_down")
    async def write_down(message: Message) -> None:
        line = {
            "at_s": time.monotonic(),
            "node": node,
            "resource": message.resource.id,
            "token": message.token,
            "id": message.data["id"],
        }
        os.write(diary, json.dumps(line).encode() + b"\n")
