"""Runs one row on one version, and computes its figures from nginx's record."""

import asyncio
import contextlib
import json
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from random import Random

from benchmarks.budgets import provider
from benchmarks.budgets.rows import HOST, Row
from pydrm.agent.budgets.spacing import rank
from pydrm.testing.ports import Ports

WARM_UP_S = 10
_INTERVAL_S = 10
_EVENT_AT_S = 20
_RESTART_GAP_S = 6
_LAST_DELIVERIES_S = 5
_PATIENCE_S = 120
# A new rate becomes available after one lease.
_NEW_RATE_S = 4

_CLASSES = {"polls": "HttpPoll", "webhooks": "Webhook", "websockets": "Websocket", "streams": "HttpStream"}


@dataclass(frozen=True)
class Result:
    """The share of the demand that was served, and the share of the requests that were rejected."""

    served: float
    rejected: float


class Trial:
    """Measures *seconds* after the warm-up. *package* is the directory from which the nodes import pydrm."""

    def __init__(self, row: Row, package: Path, directory: Path, ports: Ports, *, seconds: int, seed: int) -> None:
        self._row = row
        self._package = package
        self._directory = directory
        self._ports = ports
        self._seconds = seconds
        self._random = Random(seed)
        self._peers = {name: f"{HOST}:{ports.reserve()}" for name in "abcde"[: row.nodes]}
        self._nodes: dict[str, asyncio.subprocess.Process] = {}
        self._published: dict[str, float] = {}
        # At a start, there are more connections than the budget can open, so that it is always in use.
        is_start = row.connects and not row.event
        count = 1.1 * row.budget * (WARM_UP_S + seconds) if is_start else row.per_s * _INTERVAL_S
        # An id determines when its poll is due.
        self._ids = [f"r{seed}-{number}" for number in range(round(count))]

    async def run(self) -> Result:
        row = self._row
        async with provider.serving(row, self._directory, self._ports) as (url, trust):
            try:
                await asyncio.gather(*map(self._start, self._peers))
                rate = "connects_per_second" if row.connects else "requests_per_second"
                await self._command("budget", row.group, {rate: row.budget})
                await asyncio.sleep(_NEW_RATE_S)
                await self._command("add", _CLASSES[row.kind], {id: self._fields(id, url) | trust for id in self._ids})
                since = time.time() + WARM_UP_S
                until = since + self._seconds
                await asyncio.gather(self._operate(), self._publish(until), asyncio.sleep(until - time.time()))
            finally:
                for process in self._nodes.values():
                    with contextlib.suppress(ProcessLookupError):
                        process.kill()
                await asyncio.gather(*(process.wait() for process in self._nodes.values()))
        return self._result(provider.record(self._directory), since, until)

    def _fields(self, id: str, url: str) -> dict[str, object]:
        row = self._row
        fields: dict[str, object] = {"url": f"{url}/{id}"}
        if row.group != HOST:
            fields["budget"] = row.group
        if row.has_credentials:
            fields["headers"] = {"Authorization": "Bearer {id}"}
        if row.kind == "polls":
            fields["interval"] = _INTERVAL_S
        if row.kind == "webhooks":
            fields |= {"topics": id, "secret": "whsec_" + "A" * 32, "allow": [f"{HOST}/32"]}
        return fields

    async def _start(self, name: str) -> None:
        data_dir = str(self._directory / name)
        settings = {"node": name, "bind": self._peers[name], "peers": self._peers, "data_dir": data_dir}
        with (self._directory / f"{name}.log").open("a") as log:
            self._nodes[name] = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", Path(__file__).with_name("app.py"), json.dumps(settings)),
                env={**os.environ, "PYTHONPATH": str(self._package)},
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
            )
        await self._response(name)

    async def _command(self, *command: object) -> None:
        self._nodes["a"].stdin.write(json.dumps(command).encode() + b"\n")
        await self._response("a")

    async def _response(self, name: str) -> None:
        if not await asyncio.wait_for(self._nodes[name].stdout.readline(), _PATIENCE_S):
            raise RuntimeError(f"node {name} has exited:\n{(self._directory / f'{name}.log').read_text()}")

    async def _operate(self) -> None:
        if self._row.event:
            await asyncio.sleep(_EVENT_AT_S)
        if self._row.event == "kill":
            self._nodes[min(self._peers, key=lambda name: rank(name, self._row.group))].kill()
        if self._row.event == "deploy":
            for name in self._peers:
                self._nodes[name].stdin.close()
                await self._nodes[name].wait()
                await self._start(name)
                await asyncio.sleep(_RESTART_GAP_S)

    async def _publish(self, until: float) -> None:
        if self._row.kind != "webhooks":
            return
        due = time.time()
        while (due := due + self._random.expovariate(self._row.per_s)) < until:
            await asyncio.sleep(due - time.time())
            event_id = f"e{len(self._published)}"
            self._published[event_id] = due
            await self._command("publish", self._random.choice(self._ids), event_id)
        await asyncio.sleep(until + _LAST_DELIVERIES_S - time.time())

    def _result(self, requests: list[provider.Request], since: float, until: float) -> Result:
        row = self._row
        accepted = [request for request in requests if not request.is_rejected]
        measured = [request for request in requests if since <= request.began < until]
        rejected = sum(request.is_rejected for request in measured)
        if row.kind == "webhooks":
            events = {event_id for event_id, at in self._published.items() if at >= since}
            served = len(events & {request.event_id for request in accepted}) / len(events)
        elif row.connects and row.event:
            open_s = sum(max(min(request.ended, until) - max(request.began, since), 0) for request in accepted)
            served = open_s / (len(self._ids) * self._seconds)
        else:
            served = (len(measured) - rejected) / ((row.budget if row.connects else row.per_s) * self._seconds)
        # Polls that are late from the warm-up can exceed the demand.
        return Result(min(served, 1.0), rejected / max(len(measured), 1))
