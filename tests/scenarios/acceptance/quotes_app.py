"""
The app of the nodes that poll `Quotes`: a callback that logs each change.

Each change is a JSON line in a single write, so it survives an immediate kill. The file is named by QUOTES_LEDGER,
because a PYDRM_ variable would be read as a node setting.
"""

import json
import os
import time

from pydrm import ResourceManager, Response
from tests.scenarios.acceptance.freezing import allow_freezing


def set_up(drm: ResourceManager) -> None:
    allow_freezing()
    ledger = os.open(os.environ["QUOTES_LEDGER"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    @drm.on_message("write down")
    async def write_down(response: Response) -> None:
        line = {
            "at_s": time.monotonic(),
            "resource": response.resource.id,
            "token": response.token,
            "quote": response.data,
        }
        os.write(ledger, json.dumps(line).encode() + b"\n")
