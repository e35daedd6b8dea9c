"""A node's slots, threads and buffers are returned, so each can be used more often than its size."""

import asyncio
import contextlib
import logging
import socket
from collections import Counter
from unittest import mock

import aiohttp
import pytest
from aiohttp import web
from websockets.frames import Frame, Opcode

from pydrm import Fenced, Permanent, Resource, Unavailable
from pydrm.admin import AdminServer, connections
from pydrm.agent.events import deliveries
from pydrm.agent.pacing.scheduler import HandleScheduler
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.handlers.redis import hub
from pydrm.handlers.webhook import attempts
from pydrm.handlers.websocket.transport.receive_buffer import AHEAD_BYTES_MAX, ReceiveBuffer
from pydrm.system import log
from pydrm.system.dns import Resolver
from pydrm.system.file_limit import file_limit
from pydrm.system.threads import Pool
from pydrm.testing.simulation.publishing import SECRET
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.support.waiting import until, wait_until

each_ending = pytest.mark.parametrize("ending", ["returns", "raises", "hangs"])


async def end(ending):
    await asyncio.sleep(3600 if ending == "hangs" else 0.01)
    if ending == "raises":
        raise ValueError("failed")


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("hook", ["open", "close"])
@each_ending
@with_cluster
async def test_slots_for_opening_and_closing(cluster, hook, ending, monkeypatch):
    monkeypatch.setattr(file_limit, "_starting", {})
    two_each = {"open_concurrency": 2, "close_concurrency": 2}
    monkeypatch.setattr("pydrm.agent.agent.HandleScheduler", lambda **limits: HandleScheduler(**limits | two_each))
    seen = {"open": set(), "close": set()}

    async def call(name, hold):
        is_first = hold.resource.id not in seen[name]
        seen[name].add(hold.resource.id)
        await end(ending if name == hook and is_first else "returns")

    class Feed:
        async def open(self, hold):
            await call("open", hold)

        async def close(self, hold):
            await call("close", hold)

    drm = await cluster.start_node(lambda drm: drm.handler("feed", Feed))
    ids = {f"r{number}" for number in range(7)}

    await drm.add(*[Resource(id, kind="feed") for id in sorted(ids)])
    await until(lambda: seen["open"] == ids)
    await asyncio.sleep(0.1)
    await drm.remove(*sorted(ids))
    await until(lambda: not drm.assignments())

    assert seen[hook] == ids
    assert drm._node.agent._scheduler.opens.in_flight == 0
    assert file_limit._starting == {}


@pytest.mark.sampled(every=3)
@each_ending
@with_cluster
async def test_connections_of_a_budget(cluster, ending):
    started = {}

    async def feed(hold):
        started[hold.resource.id] = None
        await end(ending)

    drm = await cluster.start_node(lambda drm: drm.handler(feed), budgets={"vendor": {"connections": 1}})

    for id in "wxyz":
        await drm.add(Resource(id, kind="feed", budget="vendor"))
        await asyncio.sleep(2)
        await drm.remove(id)

    assert list(started) == list("wxyz")


@pytest.mark.parametrize("ending", ["returns", "raises", "cancelled"])
@with_cluster
async def test_queue_of_a_deliverer(cluster, ending, monkeypatch):
    monkeypatch.setattr("pydrm.handlers.delivery.call_queue.WAITING_MAX", 4)
    monkeypatch.setattr("pydrm.handlers.delivery.call_queue.STRETCHED_MAX", 4)
    handled = []

    async def handle(message):
        handled.append(message.data)
        await end(ending)

    async def sdk(hold):
        deliver = hold.deliverer("app")
        hold.ready()
        for first in range(0, 15, 3):
            calls = [asyncio.create_task(deliver(first + offset)) for offset in range(3)]
            await asyncio.sleep(0.005)
            if ending == "cancelled":
                calls[-1].cancel()
            await asyncio.sleep(0.1)
        await asyncio.Event().wait()

    drm = await cluster.start_node(lambda drm: (drm.handler(sdk), drm.on_message("app")(handle)))
    await drm.add(Resource("r", kind="sdk"))
    await asyncio.sleep(2)

    assert handled == list(range(15))


def webhook(id, address):
    url = f"http://{address}/{id}"
    return Resource(id, kind="webhook", url=url, allow=["127.0.0.1"], topics=[id], secret=SECRET, timeout=1)


async def start_sender(cluster, register=lambda drm: None):
    """Start a node with an idle webhook, which keeps what the webhooks share from being reset."""
    drm = await cluster.start_node(register)
    await drm.add(webhook("idle", await cluster.serve_http(accept)))
    return drm


async def accept(request):
    return web.Response()


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("ending", ["accepted", "rejected", "reset", "timed out"])
@with_cluster
async def test_slots_for_webhook_requests(cluster, ending, monkeypatch):
    """Each webhook gets its reserved slot and both shared ones."""
    monkeypatch.setattr("pydrm.handlers.webhook.kind.POSTS_MAX", 2)
    arrived = Counter()

    async def receive(request):
        arrived[request.path[1:]] += 1
        await asyncio.sleep(2 if ending == "timed out" else 0.8)
        if ending == "reset":
            request.transport.abort()
        return web.Response(status=500 if ending == "rejected" else 200)

    address = await cluster.serve_http(receive)
    drm = await start_sender(cluster)

    for id in ("first", "second", "third"):
        await drm.add(webhook(id, address))
        for wave in (1, 2) if ending == "accepted" else (1,):
            await asyncio.gather(*[drm.publish(id, {}) for _ in range(3)])
            await asyncio.sleep(0.5)
            assert arrived[id] == 3 * wave
            await asyncio.sleep(1)
        await drm.remove(id)


@pytest.mark.slow
@each_ending
@with_cluster
async def test_backlog_of_on_attempt(cluster, ending, monkeypatch):
    monkeypatch.setattr(attempts, "BACKLOG_MAX", 2)
    monkeypatch.setattr(attempts, "BACKLOG_RESERVED", 0)
    recorded = []

    async def record(attempt):
        recorded.append(attempt.event_id)
        await end(ending)

    address = await cluster.serve_http(accept)
    drm = await start_sender(cluster, lambda drm: drm.on_attempt(record))

    for id in "wxyz":
        await drm.add(webhook(id, address))
        await drm.publish(id, {}, event_id=id)
        await asyncio.sleep(0.5)
        await drm.remove(id)
        await until(lambda: len(drm.assignments()) == 1)

    assert recorded == list("wxyz")


@pytest.mark.parametrize(
    ("response", "error"),
    [(Done(), None), (Rejected(Reason.SUPERSEDED), Fenced), (None, Fenced), (Unavailable("stopping"), Unavailable)],
)
@with_cluster
async def test_slots_for_proposing_delivery_results(cluster, response, error, monkeypatch):
    monkeypatch.setattr(deliveries, "fitting", list)
    count = 3 * deliveries.PROPOSALS_MAX
    node = mock.Mock()
    node.retrier().propose = propose = mock.AsyncMock(side_effect=[response] * count)
    batcher = deliveries._Batcher(node, mock.Mock())
    cluster.cleanups.callback(asyncio.create_task(batcher.run()).cancel)

    for number in range(count):
        with pytest.raises(error) if error else contextlib.nullcontext():
            await asyncio.wait_for(batcher.put(number), 1)

    assert propose.await_count == count


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(("path", "status"), [("/v1/status", 200), ("/v1/nothing", 404), ("/v1/watch", 200)])
@with_cluster
async def test_admin_connections_and_requests(cluster, path, status, monkeypatch):
    """The client abandons each stream."""
    monkeypatch.setattr(connections, "CONNECTIONS_MAX", 8)
    drm = await cluster.start_node(lambda drm: None)
    statuses = []

    async with AdminServer(drm, "127.0.0.1:0") as server:
        for _ in range(12):
            async with aiohttp.ClientSession(server.url) as client, client.get(path) as response:
                statuses.append(response.status)
            await asyncio.sleep(1)

    assert statuses == [status] * 12
    assert cluster.logged("admin.connection_limit") == []


@pytest.mark.parametrize("fails", [False, True])
@with_cluster
async def test_threads_for_dns_lookups(cluster, fails):
    look_up = mock.Mock(return_value=[], side_effect=socket.gaierror if fails else None)
    resolver = Resolver(look_up)

    for number in range(70):
        with pytest.raises(socket.gaierror) if fails else contextlib.nullcontext():
            await asyncio.wait_for(resolver.resolve(f"host{number}.example", 80), 1)

    assert look_up.call_count == 70


@pytest.mark.parametrize("pause_s", [0, 2], ids=["reused", "exited"])
@pytest.mark.parametrize("error", [None, ValueError, SystemExit])
@with_cluster
async def test_threads_of_a_pool(cluster, error, pause_s):
    pool = Pool(2, "test", idle_s=1)
    job = mock.Mock(side_effect=error)

    for _ in range(6):
        assert pool.submit(job).cancel()
        await until(pool.submit(job).done)
        await asyncio.sleep(pause_s)

    assert job.call_count == 6
    assert not pool.is_busy


def test_read_ahead_of_a_websocket():
    transport = mock.Mock()
    buffer = ReceiveBuffer(transport, 1)

    for _ in range(10):
        for _ in range(3):
            buffer.put([Frame(Opcode.BINARY, bytes(AHEAD_BYTES_MAX // 4))])
        while buffer.messages:
            buffer.take()

    transport.pause_reading.assert_not_called()


@with_cluster
async def test_batch_resumes_reading_only_once_it_has_made_room(cluster):
    transport = mock.Mock(is_closing=lambda: False)
    buffer = ReceiveBuffer(transport, 1)

    for resumed in range(5):
        while len(buffer.messages) < 5:
            buffer.put([Frame(Opcode.BINARY, bytes(AHEAD_BYTES_MAX // 4))])
        for expected in (resumed, resumed + 1):
            buffer.take()
            buffer.refill()
            assert transport.resume_reading.call_count == expected


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["returns", "raises"])
@with_cluster
async def test_read_ahead_of_an_interceptor(cluster, ending, monkeypatch):
    """In each round, the interceptor sees a whole burst while the callback is busy with its first message."""
    monkeypatch.setattr("pydrm.handlers.websocket.interceptor.AHEAD_BYTES_MAX", 5000)
    seen = []
    unblocked = asyncio.Event()

    def register(drm):
        @drm.on_connect("app")
        async def connect(connect):
            connect.intercept(seen.append)

        @drm.on_message("app")
        async def handle(message):
            await unblocked.wait()
            await end(ending)

    server = await open_websocket(cluster, register, on_connect="app", queue=1)

    for total in range(10, 60, 10):
        unblocked.clear()
        for _ in range(10):
            await server.send_str("x" * 100)
        await asyncio.sleep(0.5)
        assert len(seen) == total
        unblocked.set()
        await asyncio.sleep(0.5)


@pytest.mark.parametrize("when_full", ["drop_oldest", "disconnect"])
@pytest.mark.parametrize("ending", ["returns", "raises"])
@with_cluster
async def test_queue_of_a_connection(cluster, ending, when_full):
    handled = []

    async def handle(message):
        handled.append(int(message.data))
        await end(ending)

    server = await open_websocket(cluster, lambda drm: drm.on_message("app")(handle), queue=4, when_full=when_full)

    for first in range(0, 20, 4):
        for offset in range(4):
            await server.send_str(str(first + offset))
        await asyncio.sleep(0.5)

    assert handled == list(range(20))


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize("when_full", ["wait", "drop_oldest", "disconnect"])
@pytest.mark.parametrize("error", [None, ValueError, Permanent])
@with_cluster
async def test_size_of_a_batch(cluster, error, when_full):
    """Each burst starts with a full batch, although an error has halved the size during the burst before."""
    calls = []

    async def store(messages):
        calls.append([int(message.data) for message in messages])
        if error and len(calls) == 1:
            raise error("failed")

    def register(drm):
        drm.on_message("app", on_error="retry", batch=4)(store)

    server = await open_websocket(cluster, register, queue=4, when_full=when_full)
    await asyncio.sleep(0.5)

    for first in range(0, 20, 4):
        burst = list(range(first, first + 4))
        calls.clear()
        for number in burst:
            await server.send_str(str(number))
        await asyncio.sleep(3)

        assert calls == ([burst, burst[:2], burst[2:]] if error else [burst])


@pytest.mark.parametrize("ending", ["delivered", "dropped"])
@with_cluster
async def test_bytes_of_a_stretched_queue(cluster, ending, monkeypatch):
    """The queue never gets empty, which would reset its count."""
    monkeypatch.setattr(hub, "STRETCHED_BYTES_MAX", 50_000)
    message = hub.PublishedMessage(b"news", b"", bytes(10_000))
    queue = hub.ChannelSubscription((), 2, hub.QueuedBytes())
    for _ in range(2):
        queue.put(message)
    await queue.free_space(mock.Mock(awaits_turn=True))
    for _ in range(3):
        queue.put(message)

    for _ in range(20):
        if ending == "delivered":
            await queue.next()
        queue.put(message)

    assert queue.queued == 5
    assert queue.overrun == (20 if ending == "dropped" else 0)


@pytest.mark.parametrize("error", [None, ValueError])
def test_queue_of_log_records(error, monkeypatch):
    monkeypatch.setattr(log, "RECORDS_MAX", 2)
    handle = mock.Mock(side_effect=error)
    logger = log.get_logger("pydrm.test.allowances")
    monkeypatch.setattr(logger, "handlers", [mock.Mock(level=logging.NOTSET, handle=handle)])

    log.begin_queueing()
    try:
        for number in range(10):
            logger.error("record %d", number)
            wait_until(lambda number=number: handle.call_count > number)
    finally:
        log.end_queueing()

    assert [call.args[0].args for call in handle.call_args_list] == [(number,) for number in range(10)]


async def open_websocket(cluster, register, **fields):
    """Start a node with a websocket, and return the server's end of the connection."""
    connection = web.WebSocketResponse()

    async def serve(request):
        await connection.prepare(request)
        await connection.receive()
        return connection

    url = f"ws://{await cluster.serve_http(serve)}"
    drm = await cluster.start_node(register)
    await drm.add(Resource("r", kind="websocket", url=url, on_message="app", **fields))
    await until(lambda: connection.prepared)
    return connection
