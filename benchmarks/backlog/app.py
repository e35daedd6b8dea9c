"""A node of the benchmark: `python -m benchmarks.backlog.app DSN STORE run CONFIG`."""

import asyncio
import logging
import sys
import time

from pydrm import Hold, ResourceManager
from pydrm.core.state.records import events
from pydrm.integrations.postgres import BacklogTable, Database, backlog_policy

PAYLOAD_BYTES = 1024
_BATCH = 100


async def publisher(hold: Hold) -> None:
    """Publish the events up to `until` for the receiver that is down, at most `rate` per second."""
    hold.ready()
    until, rate = hold.resource["until"], hold.resource["rate"]
    for first in range(hold.last_checkpoint or 0, until, _BATCH):
        began_at, numbers = time.monotonic(), range(first, min(first + _BATCH, until))
        # The cluster recognizes the ids that the next holder publishes again.
        await asyncio.gather(*(hold.publish("down", _payload(one), event_id=f"d{one}", timeout=60) for one in numbers))
        hold.note_checkpoint(numbers.stop)
        await asyncio.sleep(began_at + _BATCH / rate - time.monotonic())
    await asyncio.Event().wait()


def _payload(number: int) -> bytes:
    return (b"%d " % number).ljust(PAYLOAD_BYTES, b"x")


async def main(dsn: str, config: str) -> None:
    drm = ResourceManager.load(config)
    drm.handler(publisher)
    async with Database(dsn) as database:
        BacklogTable(drm, database)
        await drm.run()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    events.EVENTS_MAX = backlog_policy.EVENTS_MAX = int(sys.argv[2])
    asyncio.run(main(sys.argv[1], sys.argv[-1]))
