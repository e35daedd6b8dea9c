import asyncio
import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import aiomqtt
import psycopg
import pytest

from examples.mqtt import hold_mqtt
from examples.postgres_listen import hold_listen
from pydrm import Resource, Temporary
from pydrm.testing.ports import Ports
from tests.support.example_logs.checked import without_warnings
from tests.support.libraries import client_library
from tests.support.servers import mosquitto, postgres
from tests.support.waiting import PATIENCE_S, until

ROOT = Path(__file__).parents[3]


def printed(example: str, *arguments: str, expected: Collection[str] = ()) -> list[str]:
    """Run an example to its end; return the lines that it printed. It may only log the *expected* warnings."""
    command = [sys.executable, ROOT / "examples" / example, *arguments]
    with without_warnings(example, expected=expected) as variables:
        environment = os.environ | variables
        run = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
        assert run.returncode == 0, run.stderr
    return run.stdout.splitlines()


@pytest.mark.slow
def test_the_ticker_gets_prices_in_order_and_leaves_by_itself() -> None:
    *prices, last = printed("ticker.py", "--prices", "3")

    token = prices[0].split()[-1]
    assert prices == [f"btc {price} under token {token}" for price in (100, 101, 102)]
    assert last == "handed over and left"


@pytest.mark.slow
def test_exchange_account_survives_exchange_faults_and_a_kill() -> None:
    faults = {"third_party.held_back", "resource.retrying", "callback.abandoned"}  # a 429, and a repeated "key expired"

    before, again, killed, after, once_more, last = printed("exchange.py", expected=faults)

    assert before.split(" has ")[1].startswith("3000 orders under token ")
    assert again == before
    assert killed == f"{before.split()[0]} is killed"
    assert once_more == after
    assert after.split()[0] != before.split()[0]
    assert int(after.split()[-1]) > int(before.split()[-1])
    assert last == "protocol violations: none"


@pytest.mark.slow
def test_the_event_stream_resumes_after_each_response() -> None:
    assert printed("events.py", "--events", "4")[:4] == [f"order {n}: {n}0 EUR" for n in (1, 2, 3, 4)]


@pytest.mark.slow
def test_a_custom_kind_holds_its_resource() -> None:
    *lines, last = printed("lines.py")

    token = lines[0].split()[-1]
    assert lines == [f"line {number} of greeting for token {token}" for number in (1, 2, 3)]
    assert last == "handed over and left"


def printed_while(act: Callable[[int], None], example: str, *arguments: str) -> list[str]:
    """As `printed`, but call *act* with 1, 2 and so on, from the first line to the end."""
    command = [sys.executable, str(ROOT / "examples" / example), *arguments]
    with (
        without_warnings(example) as variables,
        subprocess.Popen(
            command, env=os.environ | variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as run,
    ):
        try:
            assert run.stdout is not None and run.stderr is not None
            first = run.stdout.readline().rstrip()
            number, deadline_s = 0, time.monotonic() + 60
            while run.poll() is None:
                assert time.monotonic() < deadline_s
                number += 1
                act(number)
                time.sleep(0.05)
            assert run.returncode == 0, run.stderr.read()
            return [first, *run.stdout.read().splitlines()]
        finally:
            run.kill()


@pytest.mark.slow
def test_an_mqtt_subscription_is_held_by_a_custom_kind(tmp_path: Path) -> None:
    """Against mosquitto."""
    paho = client_library("paho.mqtt.publish", "aiomqtt")

    with mosquitto(tmp_path) as broker:

        def publish(number: int) -> None:
            paho.single("sensors/attic", str(number), qos=1, hostname="127.0.0.1", port=broker.port)

        held, *lines, last = printed_while(publish, "mqtt.py", "--port", str(broker.port), "--messages", "3")

    assert held.startswith("sensors/# is held under token ")
    assert last == "handed over and left"
    assert [line.split(" under ")[0] for line in lines] == [f"sensors/attic {number}" for number in (1, 2, 3)]


@pytest.mark.slow
def test_a_postgresql_channel_is_held_by_a_custom_kind(tmp_path: Path) -> None:
    """Against PostgreSQL."""
    psycopg = client_library("psycopg", "psycopg[binary]")

    with postgres(tmp_path) as database:
        dsn = f"host=127.0.0.1 port={database.port} user=postgres dbname=postgres"

        with psycopg.connect(dsn, autocommit=True) as connection:

            def notify(number: int) -> None:
                connection.execute("SELECT pg_notify('orders', %s)", [str(number)])

            look, *lines, last = printed_while(notify, "postgres_listen.py", "--dsn", dsn, "--notifications", "3")

    assert look.startswith("look for what is new in orders, under token ")
    assert lines == [f"orders: {number}" for number in (1, 2, 3)]
    assert last == "handed over and left"


@pytest.mark.slow
def test_a_nightly_job_skips_and_repeats_no_night_when_its_node_leaves() -> None:
    nights = [line.split() for line in printed("nightly.py", "--nights", "3", "--every", "2")]

    numbers = [int(words[1]) for words in nights]
    assert numbers == list(range(numbers[0], numbers[0] + 3))
    assert nights[1][-1] != nights[0][-1]


@pytest.mark.slow
def test_minutely_job_runs_once_for_each_due_time() -> None:
    due = [float(line.split()[1]) for line in printed("minutely.py", "--runs", "3", "--every", "1")]

    assert due == [due[0], due[0] + 1, due[0] + 2]


@pytest.mark.slow
def test_a_second_manager_takes_its_share_until_it_stops() -> None:
    with Ports() as ports, contextlib.ExitStack() as ends:
        variables = ends.enter_context(without_warnings("first_manager.py", "second_manager.py"))
        port, web_port = (str(ports.reserve()) for _ in range(2))

        def started(example: str, *arguments: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, ROOT / "examples" / example, "--port", port, *arguments],
                env=os.environ | variables,
                stdout=subprocess.PIPE,
                text=True,
            )
            ends.callback(process.communicate)
            ends.callback(process.kill)
            return process

        first = started("first_manager.py", "--web-port", web_port)
        wait_for(first, "first holds 6: five four one six three two")
        second = started("second_manager.py")
        wait_for(first, "first holds 3: ")
        wait_for(second, "second holds 3: ")

        second.terminate()

        wait_for(first, "first holds 6: ")
        assert second.wait(60) == 0


def wait_for(process: subprocess.Popen[str], beginning: str) -> None:
    """Read what *process* prints until a line that begins like this."""
    assert process.stdout is not None
    for line in process.stdout:
        if line.startswith(beginning):
            return
    raise AssertionError(f"it ended without printing {beginning!r}")


@pytest.mark.slow
def test_a_listener_whose_lease_ends_leaves_no_connection_open(tmp_path: Path) -> None:
    """It sees that the hold has ended and returns, and is cancelled at that moment."""

    class EndingHold:
        token = 1
        ready = guard = staticmethod(lambda *_: None)

        def __init__(self, dsn: str) -> None:
            self.resource = Resource("orders", kind="listen", dsn=dsn)
            self.listening: asyncio.Task[None] | None = None

        @property
        def valid(self) -> bool:
            assert self.listening is not None
            asyncio.get_running_loop().call_soon(self.listening.cancel)
            return False

    async def scenario(dsn: str) -> None:
        lines: asyncio.Queue[str] = asyncio.Queue()
        hold: Any = EndingHold(dsn)
        hold.listening = asyncio.create_task(hold_listen(hold, lines))
        await lines.get()
        async with await psycopg.AsyncConnection.connect(dsn, autocommit=True) as database:
            await database.execute("NOTIFY orders")
            await asyncio.wait([hold.listening])
            async with asyncio.timeout(PATIENCE_S):
                while await listeners(database):
                    await asyncio.sleep(0.05)

    async def listeners(database: psycopg.AsyncConnection[Any]) -> int:
        found = await database.execute("SELECT 1 FROM pg_stat_activity WHERE query LIKE 'LISTEN%'")
        return len(await found.fetchall())

    with postgres(tmp_path) as server:
        asyncio.run(scenario(f"host=127.0.0.1 port={server.port} user=postgres dbname=postgres"))


@pytest.mark.slow
def test_the_mqtt_handler_exits_if_it_is_cancelled_while_it_connects(tmp_path: Path) -> None:
    async def scenario(port: int) -> None:
        hold = Mock(resource=Resource("attic", kind="mqtt", host="127.0.0.1", port=port, topic="sensors/attic"))
        hold.last_checkpoint = ["sensors/attic"]
        handler = asyncio.create_task(hold_mqtt(hold, print))
        on_connect = aiomqtt.Client._on_connect

        def cancel_on_connect(*arguments: Any) -> None:
            on_connect(*arguments)
            handler.cancel()

        with patch.object(aiomqtt.Client, "_on_connect", cancel_on_connect):
            await until(lambda: handler.done() or hold.ready.called)
        assert handler.cancelled()

    with mosquitto(tmp_path) as broker:
        asyncio.run(scenario(broker.port))


@pytest.mark.slow
def test_the_mqtt_handler_reports_a_denied_subscription() -> None:
    async def broker(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(EOFError, OSError):
            while True:
                packet, length = await reader.readexactly(2)
                body = await reader.readexactly(length)
                # Accept CONNECT, and deny SUBSCRIBE.
                writer.write({1: b"\x20\x02\0\0", 8: b"\x90\x03" + body[:2] + b"\x80"}.get(packet >> 4, b""))

    async def scenario() -> None:
        async with await asyncio.start_server(broker, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            hold = Mock(resource=Resource("attic", kind="mqtt", host="127.0.0.1", port=port, topic="#"))
            hold.last_checkpoint = ["#"]
            hold.ready.side_effect = AssertionError
            with pytest.raises(Temporary, match="denied the subscription"):
                await hold_mqtt(hold, print)

    asyncio.run(scenario())
