"""
The wrappers in examples/sdks, with the real SDKs in real processes, judged by their servers' records.

Nodes a and b run all five, and c only votes. The tests share that cluster, because importing the SDKs takes seconds.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from pydrm import Resource
from pydrm.client.client import Client
from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.scenario import with_app
from tests.scenarios.sdks.nats_server import Nats
from tests.scenarios.sdks.vendors import Account, Discord, Slack, Telegram
from tests.support.waiting import PATIENCE_S, poll_interval

pytestmark = pytest.mark.xdist_group("processes")

SERVERS = {"aiogram": Telegram, "telegram": Telegram, "slack": Slack, "discord": Discord, "nats": Nats}
# Long enough that a busy machine doesn't lose a lease by accident.
LEASE_TTL_S = 10.0


class Lab:
    """
    Attributes:
        holder, other: The node that holds all resources, and the one that takes them over next.
    """

    def __init__(self, cluster: ProcessCluster, accounts: dict[str, Account], directory: Path) -> None:
        self.cluster, self.accounts = cluster, accounts
        self.holder, self.other = "a", "b"
        self.outage = directory / "outage"
        self._rejected_hosts = directory / "rejected hosts"

    async def start(self) -> None:
        self.cluster.start()
        await asyncio.to_thread(self.cluster.wait_ready, timeout_s=PATIENCE_S)
        await self.call("c", "cordon", self.other)
        resources = [
            Resource(kind, kind=kind, url=one.vendor.url_for(kind), subject=kind) for kind, one in self.accounts.items()
        ]
        await self.call(self.holder, "add", *resources)
        await self.verify()

    async def call(self, node: str, method: str, *arguments: Any) -> Any:
        client = Client(self.cluster[node].admin, timeout=PATIENCE_S)
        return await asyncio.to_thread(getattr(client, method), *arguments)

    async def until(self, condition: Callable[[Account], object]) -> None:
        """Wait until *condition* is true of every server."""
        deadline = asyncio.get_running_loop().time() + PATIENCE_S
        while waiting := [kind for kind, account in self.accounts.items() if not condition(account)]:
            self._check_records()
            assert asyncio.get_running_loop().time() < deadline, f"{waiting}\n{self.cluster.log_tails()}"
            await asyncio.sleep(poll_interval(0.05))

    async def until_rows(self, condition: Callable[[Any], object]) -> None:
        """Wait until every resource is on `holder`, and *condition* is true of its row."""
        deadline = asyncio.get_running_loop().time() + PATIENCE_S
        while True:
            rows = await self.call("c", "resources")
            if sum(row["holder"] == self.holder and bool(condition(row)) for row in rows) == len(SERVERS):
                return
            self._check_records()
            assert asyncio.get_running_loop().time() < deadline, f"{rows}\n{self.cluster.log_tails()}"
            await asyncio.sleep(0.2)

    async def send(self, count: int) -> None:
        for _ in range(count):
            for account in self.accounts.values():
                await account.vendor.send(account)

    @contextlib.asynccontextmanager
    async def traffic(self) -> AsyncIterator[None]:
        is_over = False

        async def keep_sending() -> None:
            while not is_over:
                await self.send(1)
                await asyncio.sleep(0.1)

        sending = asyncio.create_task(keep_sending())
        try:
            yield
        finally:
            is_over = True
            await sending

    async def fail_callbacks(self, messages: int) -> None:
        self.outage.touch()
        await self.send(messages)
        await self.until_rows(lambda row: "the database is down" in row["detail"])

    async def move(self) -> None:
        await self._swap()
        await self.call("c", "drain", self.other)
        await self.until_rows(lambda row: row["state"] in ("open", "retrying"))

    async def lose_lease(self) -> None:
        await self._swap()
        self.cluster.links.isolate(self.other)
        await self.until(lambda account: self.other not in account.consumers())
        await self.until_rows(lambda row: row["state"] in ("open", "retrying"))
        self.cluster.links.heal()
        await asyncio.to_thread(self.cluster.wait_ready, timeout_s=PATIENCE_S)

    async def terminate(self) -> int:
        await self._swap()
        self.cluster[self.other].terminate()
        return await asyncio.to_thread(self.cluster[self.other].wait, timeout_s=PATIENCE_S)

    async def verify(self) -> None:
        """Only the holder consumes, and every message is stored and then acknowledged, except Discord's."""
        await self.until(lambda account: account.consumers() == [self.holder])
        await self.send(3)
        await self.until(lambda account: account.sent in account.stored())
        await self.until(lambda account: account.name == "discord" or len(account.acknowledged) == account.sent)
        await self.until_rows(lambda row: row["state"] == "open" and not row["detail"])
        await self.until(lambda account: account.consumers() == [self.holder])
        self._check_records()

    async def _swap(self) -> None:
        """Cordon the holder, so that no resource is rebalanced back to it."""
        self.holder, self.other = self.other, self.holder
        await self.call("c", "cordon", self.other)
        await self.call("c", "uncordon", self.holder)

    def _check_records(self) -> None:
        assert [fault for account in self.accounts.values() for fault in account.vendor.faults] == []
        assert not self._rejected_hosts.exists(), self._rejected_hosts.read_text()


Run = Callable[[Coroutine[Any, Any, Any]], Any]


@pytest.fixture(scope="module")
def run() -> Iterator[Run]:
    """Runs a coroutine on the servers' event loop."""
    with asyncio.Runner() as runner:
        yield runner.run


@pytest.fixture(scope="module")
def lab(run: Run, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    directory = tmp_path_factory.mktemp("sdks")
    stored = directory / "stored"
    stored.touch()
    servers = contextlib.AsyncExitStack()
    accounts = {}
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: run(servers.aclose()))
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setenv("SDK_DIRECTORY", str(directory))
        for kind, server in SERVERS.items():
            vendor = server([kind], lambda: stored.read_text().splitlines())
            accounts.update(vendor.accounts)
            run(servers.enter_async_context(vendor.serving()))
            patch.setenv(f"SDK_URL_{kind.upper()}", vendor.url)
        cluster = ProcessCluster(
            "abc",
            lease_ttl_s=LEASE_TTL_S,
            directory=directory,
            program=with_app("tests.scenarios.sdks.app:set_up"),
            with_links=True,
            even_after_s=3600,
        )
        lab = Lab(stack.enter_context(cluster), accounts, directory)
        run(lab.start())
        yield lab
        lines = [line for node in "ab" for line in cluster[node].log().splitlines()]
        assert [line for line in lines if "has exited but" in line] == []


@pytest.mark.parametrize("event", [Lab.move, Lab.lose_lease])
def test_next_holder_is_the_only_consumer(lab: Lab, run: Run, event: Any):
    async def scenario() -> None:
        async with lab.traffic():
            await event(lab)
        await lab.verify()

    run(scenario())

    assert lab.cluster.running() == ["a", "b", "c"]


def test_messages_wait_for_a_failing_callback(lab: Lab, run: Run):
    first = lab.accounts["discord"].sent + 1

    run(lab.fail_callbacks(20))
    lab.outage.unlink()
    run(lab.verify())

    assert lab.accounts["discord"].stored() >= set(range(first, first + 20))


@pytest.mark.parametrize("event", [Lab.move, Lab.lose_lease])
def test_failing_messages_go_to_the_next_holder_or_are_counted(lab: Lab, run: Run, event: Any):
    """Discord's objects are lost. Slack's events are handed over in a move, and else counted, as Slack may give up."""
    node = lab.holder
    before = run(lab.call(node, "status"))["messages"]["dropped_messages"]

    run(lab.fail_callbacks(5))
    run(event(lab))
    lab.outage.unlink()
    run(lab.verify())

    dropped = run(lab.call(node, "status"))["messages"]["dropped_messages"] - before
    assert dropped == (5 if event is Lab.move else 2 * 5)
    assert lab.cluster.running() == ["a", "b", "c"]


def test_sigterm_stops_the_process_and_hands_over(lab: Lab, run: Run):
    """By default, aiogram replaces the handler of that signal. This test is last, because it leaves a node stopped."""

    async def scenario() -> None:
        async with lab.traffic():
            assert await lab.terminate() == 0
        await lab.verify()

    run(scenario())
