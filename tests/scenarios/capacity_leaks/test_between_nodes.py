"""The bounded room for requests between nodes is returned, so it can be used more often than its size."""

import asyncio
import contextlib

import pytest

from pydrm import DrmError, Resource, Temporary
from pydrm.agent.relay import reconnect, send_slots
from pydrm.core.codec import decode_entry, encode_command, encode_entry
from pydrm.core.commands.event_store import Publish
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.engine.links import rpc
from pydrm.engine.requests.proposals import Proposals
from pydrm.engine.requests.submitter import Batches
from pydrm.errors import Unavailable
from tests.engine.links.wires import Wires
from tests.scenarios.built_in_kinds.cluster import with_cluster

LARGE = bytes(1024 * 1024)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("ending", ["returns", "raises", "hangs"])
@with_cluster
async def test_room_for_sends(cluster, ending, monkeypatch):
    """The holder limits their number and size twice, and the sender limits its queue."""
    for module in (rpc, send_slots):
        monkeypatch.setattr(module, "OUTSTANDING_MAX", 4)
        monkeypatch.setattr(module, "OUTSTANDING_BYTES_MAX", 400_000)
    monkeypatch.setattr(rpc, "_QUEUE_BYTES_MAX", 400_000)
    monkeypatch.setattr(rpc, "_PARTIAL_BYTES_MAX", 400_000)
    arrived = []

    async def on_send(data):
        arrived.append(data[0])
        if ending == "raises":
            raise ValueError("rejected")
        if ending == "hangs":
            await asyncio.Event().wait()

    async def line(hold):
        hold.on_send(on_send)
        hold.ready()
        await asyncio.Event().wait()

    _, b = await cluster.start_pair(lambda drm: drm.handler(line))
    await b.add(Resource("r", kind="line"))
    await asyncio.sleep(1)

    for number in range(10):
        with contextlib.nullcontext() if ending == "returns" else pytest.raises(DrmError):
            await b.send("r", bytes([number]) * 100_000, timeout=0.5)

    assert arrived == list(range(10))


@with_cluster
async def test_room_for_messages_that_a_relay_never_finishes(cluster):
    """Their senders crash, while the link between the relay and the receiver stays open."""
    wires = Wires("a", "b", "c")
    wires.cut.add(frozenset("ac"))
    for number in range(20):
        first, *_ = rpc.pieces(rpc.RpcMessage(f"gone{number}", "c", 1, False, LARGE))
        wires.offices["b"].post.receive(first.origin, first)
        await asyncio.sleep(15)

    assert len(await wires.offices["a"].ask("c", LARGE)) > len(LARGE)


@with_cluster
async def test_slow_messages_keep_their_room(cluster):
    wires = Wires("b", "c")
    messages = [rpc.pieces(rpc.RpcMessage(f"slow{number}", "c", 1, False, LARGE)) for number in range(8)]
    *rounds, last = zip(*messages, strict=True)
    wires.offices["c"].silent = True

    for chunks in rounds:
        for chunk in chunks:
            wires.offices["c"].post.receive("b", chunk)
        await asyncio.sleep(5)
    with pytest.raises(Unavailable, match="full receive buffer"):
        await wires.offices["b"].ask("c", LARGE)
    await asyncio.sleep(60)  # nobody needs their room now
    for chunk in last:
        wires.offices["c"].post.receive("b", chunk)

    assert len(wires.offices["c"].questions) == 8


@with_cluster
async def test_room_for_messages_on_a_link_that_breaks(cluster):
    wires = Wires("a", "b")
    for _ in range(20):
        response = wires.offices["a"].ask("b", LARGE)
        await asyncio.sleep(0)
        wires.lose("a", "b")
        with pytest.raises(Unavailable, match="was lost"):
            await response
        await asyncio.sleep(0.01)
        wires.cut.clear()

    assert len(await wires.offices["a"].ask("b", LARGE)) > len(LARGE)


@pytest.mark.slow
@pytest.mark.parametrize("failures", [0, 5])
@with_cluster
async def test_slots_for_requests_to_retry_now(cluster, failures, monkeypatch):
    monkeypatch.setattr(reconnect, "_REQUESTS_MAX", 2)
    monkeypatch.setattr("pydrm.system.backoff.Backoff.next_s", lambda *_, **__: 600.0)
    ids = [f"r{number}" for number in range(6)]
    attempts = []
    errors = [Unavailable("no response")] * failures
    request = rpc.Rpc.request

    def unreliable(self, to, payload, deadline, resolve):
        if errors:
            resolve(errors.pop())
        else:
            request(self, to, payload, deadline, resolve)

    async def account(hold):
        attempts.append(hold.resource.id)
        raise Temporary("wrong password")

    _, b = await cluster.start_pair(lambda drm: drm.handler(account))
    await b.add(*[Resource(id, kind="account", give_up_after=1000) for id in ids])
    await asyncio.sleep(1)
    attempts.clear()
    monkeypatch.setattr(rpc.Rpc, "request", unreliable)

    await b.resume(*ids)
    await asyncio.sleep(10)

    assert (sorted(attempts), errors) == (ids, [])


@pytest.mark.parametrize("ending", ["applied", "rejected", "timed out", "lease lost"])
def test_window_for_bulk_data(ending):
    proposals = Proposals()
    proposals.joined(("a", 0))
    results = []

    for now in range(100, 2100, 100):
        proposals.fail_overdue(now)
        proposals.add(encode_command(Publish("e", "topic", bytes(200_000), "")), now + 1, results.append)
        [request] = decode_entry(encode_entry(proposals.due(now)))
        if ending == "timed out":
            proposals.fail_overdue(now + 50)
        elif ending == "lease lost":
            proposals.joined(("a", now))
        else:
            proposals.applied(request.id, Done() if ending == "applied" else Rejected(Reason.SUPERSEDED))

    assert len(results) == 20


def test_small_requests_are_still_collected_after_many_full_entries():
    proposals = Proposals()
    proposals.joined(("a", 0))
    for size in (200_000, 1):
        proposals.add(encode_command(Publish("e", "topic", bytes(size), "")), 1, print)
    large, small = proposals.due(0)
    batches = Batches()
    for _ in range(10):
        batches.add([large])
        assert len(batches.due(0, leads=True, backlog=0, lease_ttl_s=10)) == 1

    batches.add([small])

    assert batches.due(0, leads=True, backlog=1, lease_ttl_s=10) == []
