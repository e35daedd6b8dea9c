"""The ways in which a bot's run on node a ends, and what that node then reports. See `start` in bots.py."""

import asyncio

from tests.scenarios.sdks.bots import move, until_open


async def planned_move(bots, nodes):
    await move(bots, "b")


async def stop(bots, nodes):
    await nodes["a"].stop()


async def reconnect(bots, nodes):
    await bots.drm.reconnect("ann")
    await asyncio.sleep(30)
    await until_open(bots, "a")


async def lost_lease(bots, nodes):
    await bots.drm.cordon("b")
    await nodes["b"].stop()  # the only voter
    await bots.until(lambda: not bots.ann.consumers(), 120)
    await asyncio.sleep(1)


async def revoked_token(bots, nodes):
    await bots.vendor.revoke(bots.ann)
    await bots.until(lambda: bots.row()["state"] == "failed")


ENDINGS = [planned_move, stop, reconnect, lost_lease, revoked_token]


def losses(node):
    return node.status()["messages"]["discarded_messages"]


def warnings(bots):
    return [getattr(record, "event_name", record.getMessage()) for record in bots.cluster.records]
