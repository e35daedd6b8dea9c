"""The aio-pika handler of docs/wrap-an-sdk.md, with a quorum queue of the RabbitMQ 4 in PYDRM_RABBITMQ_BIN."""

import asyncio
import contextlib
import os
import uuid

import aio_pika
import pytest

from pydrm import Resource, ResourceManager
from pydrm.testing.ports import Ports
from tests.scenarios.docs.pages import blocks
from tests.support.load_balancer import LoadBalancer
from tests.support.servers import running
from tests.support.waiting import until

PROGRAMS = os.environ.get("PYDRM_RABBITMQ_BIN")
[CODE] = [one.code for one in blocks("python") if "aio_pika" in one.code]

pytestmark = [
    pytest.mark.xdist_group("rabbitmq"),
    pytest.mark.skipif(not PROGRAMS, reason="PYDRM_RABBITMQ_BIN is not set; .ci/run installs RabbitMQ with micromamba"),
]


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    """Starts a broker with its own Erlang port mapper. Both listen only on loopback."""
    home = tmp_path_factory.mktemp("rabbitmq")
    with Ports() as ports:
        port = ports.reserve()
        mapper_port = ports.reserve()
        mapper = [f"{PROGRAMS}/epmd", "-address", "127.0.0.1", "-port", str(mapper_port)]
        broker = [
            "env",
            f"PATH={PROGRAMS}:{os.environ['PATH']}",
            f"HOME={home}",
            "ERL_EPMD_ADDRESS=127.0.0.1",
            f"ERL_EPMD_PORT={mapper_port}",
            "RABBITMQ_NODENAME=test@localhost",
            "RABBITMQ_NODE_IP_ADDRESS=127.0.0.1",
            f"RABBITMQ_NODE_PORT={port}",
            f"RABBITMQ_DIST_PORT={ports.reserve()}",
            f"RABBITMQ_MNESIA_BASE={home}",
            f"RABBITMQ_LOG_BASE={home}",
            f"RABBITMQ_ENABLED_PLUGINS_FILE={home}/plugins",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=+S 1 -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
            "rabbitmq-server",
        ]
        with running(mapper, mapper_port, home), running(broker, port, home) as server:
            yield port
            server.kill()


class Orders:
    """A new queue, and the app that consumes it through `balancer`."""

    def __init__(self, channel, balancer):
        self.channel = channel
        self.balancer = balancer
        self.queue = uuid.uuid4().hex
        self.stored = set()
        self.database_is_down = False

    async def publish(self, numbers):
        # Lower than the default of 20, so that rejections would reach it on a slow machine too.
        arguments = {"x-queue-type": "quorum", "x-delivery-limit": 3}
        await self.channel.declare_queue(self.queue, durable=True, arguments=arguments)
        for number in numbers:
            await self.channel.default_exchange.publish(aio_pika.Message(b"%d" % number), self.queue)

    @contextlib.asynccontextmanager
    async def node(self):
        self._drm = ResourceManager(cluster="orders", node="a", lease_ttl=60, stall_timeout=60, close_timeout=5)
        exec(CODE, {"drm": self._drm, "store": self._store})
        async with self._drm:
            await self._drm.add(Resource("orders", kind="rabbitmq", queue=self.queue))
            yield

    def state(self):
        return self._drm.resource("orders")["state"]

    async def until_callback_fails(self):
        await until(lambda: "the database is down" in self._drm.resource("orders")["detail"])

    async def until_stored(self, numbers):
        await until(lambda: self.stored == set(numbers) and self.state() == "open")

    async def _store(self, body):
        if self.database_is_down:
            raise ConnectionRefusedError("the database is down")
        self.stored.add(int(body))


@pytest.fixture
def run(port, monkeypatch):
    """Calls a scenario with `Orders` whose queue has the numbers 0 to 9."""

    async def main(scenario, query):
        async with await aio_pika.connect(f"amqp://127.0.0.1:{port}/") as admin, LoadBalancer(port) as balancer:
            monkeypatch.setenv("AMQP_URL", f"amqp://127.0.0.1:{balancer.port}/{query}")
            orders = Orders(await admin.channel(), balancer)
            await orders.publish(range(10))
            await scenario(orders)

    return lambda scenario, query="": asyncio.run(main(scenario, query))


def test_dropped_connection_is_shown_and_replaced(run):
    async def scenario(orders):
        async with orders.node():
            await orders.until_stored(range(10))

            await orders.balancer.interrupt(orders.state)
            await orders.publish(range(10, 120))  # more than the prefetch, so they must be acknowledged

            await orders.until_stored(range(120))

    run(scenario)


def test_silent_connection_is_replaced(run):
    async def scenario(orders):
        async with orders.node():
            await orders.until_stored(range(10))

            orders.balancer.go_silent()
            await orders.publish(range(10, 20))

            await orders.until_stored(range(20))

    run(scenario, "?heartbeat=1")


def test_dropped_connection_during_a_database_outage_loses_nothing(run):
    async def scenario(orders):
        orders.database_is_down = True
        async with orders.node():
            await orders.until_callback_fails()

            orders.balancer.drop()
            await orders.publish(range(10, 20))
            orders.database_is_down = False

            await orders.until_stored(range(20))

    run(scenario)


def test_deleted_queue_is_shown_and_consumed_once_it_is_back(run):
    async def scenario(orders):
        async with orders.node():
            await orders.until_stored(range(10))

            await orders.channel.queue_delete(orders.queue)
            await until(lambda: orders.state() == "retrying")
            await orders.publish(range(10, 20))

            await orders.until_stored(range(20))

    run(scenario)


def test_slow_close_during_a_database_outage_leaves_the_messages_to_the_next_holder(run, monkeypatch):
    async def close_slowly(connection, *error):
        await asyncio.sleep(1)  # as if the app had added its own cleanup
        await connection.close()

    async def scenario(orders):
        orders.database_is_down = True
        with monkeypatch.context() as patch:
            patch.setattr(aio_pika.Connection, "__aexit__", close_slowly)
            async with orders.node():
                await orders.until_callback_fails()

        orders.database_is_down = False
        async with orders.node():
            await orders.until_stored(range(10))

    run(scenario)
