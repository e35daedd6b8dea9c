"""
A node's bookkeeping must not outlive its resource.

Each test removes or moves some of several resources that share a host and a budget. The others must keep working, and
the node must forget those that have left.
"""

import asyncio
import contextlib
from functools import partial

import pytest

from pydrm import DrmError, Resource, Temporary
from tests.scenarios.built_in_kinds.app import App, register
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.built_in_kinds.link import Link
from tests.scenarios.built_in_kinds.references import references
from tests.scenarios.built_in_kinds.trace import Trace

KINDS = ["websocket", "http_stream", "http_poll", "webhook", "redis_stream", "redis_pubsub"]
CUSTOM = ["leaving_custom", "leaving_broken"]
HOST = "127.0.0.1"


@pytest.mark.costly
@with_cluster
async def test_node_forgets_resources_that_have_left(cluster):
    (a, b), staying, leaving = await start(cluster)
    await b.add(*(Resource(id, kind="custom") for id in CUSTOM))
    await asyncio.gather(*map(use_everything, leaving))
    names = [*CUSTOM, *(link.id for link in leaving)] + [link.fields["url"].split("/")[2] for link in leaving]
    names += [str(link.row["token"]) for link in leaving]
    assert all(list(references(a._node.agent, [name])) for name in names)

    await b.remove(*CUSTOM, *(link.id for link in leaving[::2]))
    await b.uncordon("b")
    for link in leaving[1::2]:
        await b.move(link.id, "b")
    await asyncio.sleep(70)

    assert violations(staying + leaving) == []
    assert "\n".join(references(a._node.agent, names)) == ""


@pytest.mark.costly
@with_cluster
async def test_others_and_a_successor_work_after_a_removal(cluster):
    (_, b), staying, leaving = await start(cluster)
    await asyncio.gather(*(link.check_recovery() for link in staying + leaving))

    await b.remove(*(link.id for link in leaving))
    # Exactly enough for those that stay, so a permit that wasn't returned leaves one of them waiting.
    await b.budgets.set(HOST, connections=len(staying), requests_per_second=100)
    await asyncio.gather(*map(use_everything, staying))
    await b.remove(*(link.id for link in staying))
    for link in leaving:
        link.has_replay, link._may_repeat = False, True  # its checkpoint was removed with it
        await link.change()
    await asyncio.gather(*(link.check_recovery() for link in leaving))

    assert violations(staying + leaving) == []


async def start(cluster):
    staying, leaving = (
        [Link(f"{role}_{kind}", kind, 0, force_closes=False) for kind in KINDS] for role in ("staying", "leaving")
    )
    apps = {link.id: link.app for link in staying + leaving}
    # With large fencing tokens, no other number looks like one.
    nodes = await cluster.start_pair(partial(register_all, apps), first_token="clock")
    await nodes[1].budgets.set(HOST, connections=100, connects_per_second=100, requests_per_second=100)
    await asyncio.gather(*(link.start(cluster, nodes) for link in staying + leaving))
    return nodes, staying, leaving


def register_all(apps, drm):
    register(apps | {id: App(Trace(id), may_be_cancelled=True) for id in CUSTOM}, drm)

    @drm.handler("custom")
    async def custom(hold):
        if "broken" in hold.resource.id:
            raise Temporary("no such account")
        hold.ready()
        await asyncio.Future()


async def use_everything(link):
    """Leave a trace in as many of the node's tables as possible, and check that the resource recovers each time."""
    await link.check_recovery()
    for status in (429, 500, 401):
        link.server.next_status = status
        await link.drop()
        await link.check_recovery()
    for action in (link.fail_hook, link.fail_callback, link.send, lambda: link._nodes[1].reconnect(link.id)):
        with contextlib.suppress(DrmError):
            await action()
        await link.check_recovery()


def violations(links):
    return [f"{link.id}: {violation}" for link in links for violation in link.trace.violations]
