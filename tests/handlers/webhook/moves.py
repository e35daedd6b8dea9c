"""A cluster in which a webhook can move."""

import asyncio
from functools import partial

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster


def started(*, once=False, answer_after_s=0.0, hook_takes_s=0.01, on_request=None, **fields):
    """Return a cluster with one webhook, and the attempts that its hook records."""
    attempts = []

    def set_up(drm, host):
        @drm.on_attempt
        async def record(attempt):
            await asyncio.sleep(hook_takes_s)
            attempts.append(attempt)

        if on_request is not None:
            drm.on_request("sign")(on_request)

    cluster = SimulatedCluster(1, set_up=set_up)
    sent = cluster.receiver.sent

    def slowly(host, key, promise, answer):
        def later(status):
            cluster.scheduler.call_at(cluster.scheduler.now + answer_after_s, partial(answer, status))

        sent(host, key, promise, later)

    cluster.receiver.sent = slowly
    cluster.run(2.0)
    fields = {"timeout": 60} | fields | ({"on_request": "sign"} if on_request else {})
    cluster.add(Resource.from_dict(cluster.webhook("hook", once=once).to_dict() | fields), via="a")
    cluster.run(1.0)
    return cluster, attempts


def row(cluster):
    return cluster.nodes["a"].manager.resources()[0]


def move(cluster):
    target = next(name for name in "abc" if name != row(cluster)["holder"])
    cluster.move("hook", target, via="a")
    return target
