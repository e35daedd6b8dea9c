"""
Runs the recorder on three nodes, changes its symbols, kills a node, and compares the database with the exchange.

    python -m examples.market_data.demo
"""

import asyncio
import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from websockets.asyncio.server import serve

from pydrm import Client
from pydrm.testing.ports import Ports

from .database import Database
from .exchange import Exchange

NODES = ("a", "b", "c")
TIMEOUT_S = 100


async def main() -> int:
    with tempfile.TemporaryDirectory() as directory, Ports() as ports:
        demo = Demo(Path(directory), ports)
        async with demo.running():
            for symbols in (["BTC", "ETH", "XRP"], ["BTC", "ETH", "SOL"]):
                await demo.set_symbols(*symbols)
                holders = await demo.holders()
                print(f"{' and '.join(holders)} record {', '.join(symbols)}", flush=True)
            # The first trades of a symbol have reached only one node, whose buffer would die with it.
            await demo.store_all_trades()
            print(f"kill -9 {holders[0]}", flush=True)
            demo.nodes[holders[0]].kill()
            print(f"{' and '.join(await demo.holders(without=holders[0]))} continue", flush=True)
            await demo.finish()

        is_complete = True
        for table, sent in (("trades", demo.exchange.trades), ("news", demo.exchange.news)):
            stored = await demo.database.query(f"select * from {table}")
            missed = set(sent) - set(stored)
            print(f"{table}: {len(sent)} sent, {len(stored)} stored, {len(missed)} missed")
            is_complete = is_complete and not missed
        return 0 if is_complete else 1


class Demo:
    """The exchange, the database, and a recorder process for each node. Their files and logs are in *directory*."""

    def __init__(self, directory: Path, ports: Ports) -> None:
        self.exchange = Exchange()
        self.database = Database(str(directory / "market.db"), TIMEOUT_S)
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.admins = {name: f"127.0.0.1:{ports.reserve()}" for name in NODES}
        self._peers = {name: f"127.0.0.1:{ports.reserve()}" for name in NODES}
        self._port = ports.reserve()
        self._directory = directory

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await self.database.create()
        async with serve(self.exchange.serve, "127.0.0.1", self._port):
            self._trading = asyncio.create_task(self.exchange.run())
            try:
                for name in NODES:
                    self.start(name)
                yield
            except Exception:
                print(*map(self.log, self.nodes), sep="\n", file=sys.stderr)
                raise
            finally:
                self._trading.cancel()
                for process in self.nodes.values():
                    process.kill()
                    process.wait()

    def start(self, name: str) -> None:
        environment = os.environ | {
            "EXCHANGE_URL": f"ws://127.0.0.1:{self._port}",
            "DATABASE": self.database.path,
            "PYDRM_NODE": name,
            "PYDRM_PEERS": ",".join(f"{peer}={address}" for peer, address in self._peers.items()),
            "PYDRM_ADMIN": self.admins[name],
            "PYDRM_DATA_DIR": str(self._directory / name),
        }
        command = [sys.executable, "-m", f"{__package__}.recorder"]
        with (self._directory / f"{name}.log").open("a") as log:
            self.nodes[name] = subprocess.Popen(command, env=environment, stderr=log)

    def log(self, name: str) -> str:
        return (self._directory / f"{name}.log").read_text()

    async def set_symbols(self, *symbols: str) -> None:
        self._symbols = set(symbols)
        old = await self.database.symbols()
        for symbol in old - self._symbols:
            await self.database.query("delete from symbols where symbol = ?", symbol)
        for symbol in self._symbols - old:
            await self.database.query("insert into symbols values (?)", symbol)

    async def holders(self, without: str = "") -> list[str]:
        """Wait until two nodes other than *without* have one connection each, with all symbols. Return their names."""
        subscribers = self.exchange.subscribers.values()
        listed = self._symbols - self.exchange.delisted

        def is_settled() -> bool:
            ready = {client for client, symbols in subscribers if symbols == listed and client != without}
            return len(ready) == len(subscribers) == 2

        await until(is_settled)
        return sorted(subscriber.client for subscriber in subscribers)

    async def catch_up(self) -> None:
        """Wait until the latest trade and headline are stored."""
        await until(lambda: self.exchange.trades)
        symbol, id, _ = self.exchange.trades[-1]
        seq, _ = self.exchange.news[-1]
        query = "select 1 from trades, news where symbol = ? and id = ? and seq = ?"
        async with asyncio.timeout(TIMEOUT_S):
            while not await self.database.query(query, symbol, id, seq):  # noqa: ASYNC110 (other processes write)
                await asyncio.sleep(0.1)

    async def store_all_trades(self) -> None:
        """Wait until every trade so far is stored."""
        sent = set(self.exchange.trades)
        async with asyncio.timeout(TIMEOUT_S):
            while sent - set(await self.database.query("select * from trades")):  # noqa: ASYNC110 (others write)
                await asyncio.sleep(0.1)

    async def finish(self) -> None:
        """End the trading, and stop the recorders, which write their buffers first."""
        await asyncio.sleep(1)  # let the newest connections receive trades too
        self._trading.cancel()
        await self.catch_up()
        # Remove the source with its feeds first, or the nodes would warn that no other can take them over.
        running = [self.admins[name] for name, process in self.nodes.items() if process.poll() is None]
        client = Client(",".join(running), timeout=TIMEOUT_S)
        await asyncio.to_thread(client.remove, "feeds")
        async with asyncio.timeout(TIMEOUT_S):
            while await asyncio.to_thread(client.resources):  # noqa: ASYNC110 (other processes close them)
                await asyncio.sleep(0.1)
        for process in self.nodes.values():
            process.terminate()
        await until(lambda: all(process.poll() is not None for process in self.nodes.values()))


async def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"the recorders made no progress for {TIMEOUT_S} s")
        await asyncio.sleep(0.05)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(asyncio.run(main()))
