"""A real NATS server, with the interface of the fakes in vendors.py."""

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import signal
import tempfile
from datetime import datetime
from pathlib import Path

import aiohttp
import nats

from pydrm.testing.ports import Ports
from tests.scenarios.sdks.vendors import Vendor
from tests.support.servers import PLACES, running
from tests.support.waiting import PATIENCE_S


class Nats(Vendor):
    """
    Each account has a user, a stream and a subject of its name. The monitoring port lists the connections, and
    acknowledgements are ordinary messages.

    Attributes:
        streams: An administrator's JetStream client.
    """

    def url_for(self, name):
        return self.url.replace("//", f"//{name}:password@")

    @contextlib.asynccontextmanager
    async def serving(self):
        with Ports() as ports, tempfile.TemporaryDirectory() as directory:
            self._directory = Path(directory)
            self._port = ports.reserve()
            self._monitoring_port = ports.reserve()
            self.url = f"nats://127.0.0.1:{self._port}"
            async with contextlib.AsyncExitStack() as self._running:
                await self._restart(has_jetstream=True)
                for name in self.accounts:
                    await self.streams.add_stream(name=name, subjects=[name, f"{name}.other"])
                yield

    async def send(self, account):
        account.sent += 1
        await self.streams.publish(account.name, f"{account.name} {account.sent}".encode())

    async def request(self, subject):
        return (await self._client.request(subject, timeout=PATIENCE_S)).data.decode()

    async def revoke(self, account):
        account.is_revoked = True
        self._configure()
        self._signal(signal.SIGHUP)

    async def fail(self, status):
        """Restart without JetStream. Its API then responds with 503, whatever *status* is."""
        await self._restart(has_jetstream=False)

    async def go_silent(self):
        self._signal(signal.SIGSTOP)

    async def recover(self):
        for account in self.accounts.values():
            account.is_revoked = False
        if self._has_jetstream:
            self._configure()
            self._signal(signal.SIGCONT)
            self._signal(signal.SIGHUP)
        else:
            await self._restart(has_jetstream=True)

    async def _restart(self, has_jetstream):
        await self._running.aclose()
        self._has_jetstream = has_jetstream
        self._configure()
        binary = shutil.which("nats-server", path=PLACES)
        assert binary, "nats-server is not installed (apt-get install nats-server)"
        command = [binary, "--config", str(self._directory / "nats.conf")]
        self._running.enter_context(running(command, self._port, self._directory))
        client = await nats.connect(self.url_for("admin"))
        self._client = client
        self._running.push_async_callback(client.close)
        self.streams = client.jetstream(timeout=PATIENCE_S)
        await client.subscribe("$JS.ACK.>", cb=self._on_acknowledgement)
        self._running.callback(asyncio.create_task(self._watch()).cancel)
        self._running.callback(self._signal, signal.SIGCONT)

    def _configure(self):
        users = ["admin", *(name for name, account in self.accounts.items() if not account.is_revoked)]
        settings = {
            "listen": f"127.0.0.1:{self._port}",
            "http": f"127.0.0.1:{self._monitoring_port}",
            "pid_file": str(self._directory / "pid"),
            "authorization": {"timeout": 60, "users": [{"user": name, "password": "password"} for name in users]},
        }
        if self._has_jetstream:
            settings["jetstream"] = {"store_dir": str(self._directory), "max_file": 1 << 28, "max_mem": 1 << 24}
        (self._directory / "nats.conf").write_text(json.dumps(settings, indent=1))

    def _signal(self, number):
        os.kill(int((self._directory / "pid").read_text()), number)

    async def _on_acknowledgement(self, message):
        _, _, stream, _consumer, _deliveries, number, *_ = message.subject.split(".")
        self.accounts[stream].acknowledge(int(number))

    async def _watch(self):
        url = f"http://127.0.0.1:{self._monitoring_port}/connz?state=all&auth=1"
        async with aiohttp.ClientSession() as session:
            while True:
                async with session.get(url) as response:
                    rows = sorted((await response.json())["connections"], key=lambda row: row["cid"])
                for name, account in self.accounts.items():
                    self._record(account, [row for row in rows if row.get("authorized_user") == name])
                await asyncio.sleep(0.2)

    def _record(self, account, rows):
        account.connections = {row["cid"]: row["name"] for row in rows if "stop" not in row}
        for old, new in itertools.pairwise(rows):
            # A server that was frozen sees a node's old connection end only after its new one has begun.
            if old["name"] == new["name"] or "stop" not in old:
                continue
            fault = f"connection {new['cid']} of {new['name']} overlapped one of {old['name']}"
            is_early = datetime.fromisoformat(new["start"]) < datetime.fromisoformat(old["stop"])
            if is_early and fault not in self.faults:
                self.faults.append(fault)
