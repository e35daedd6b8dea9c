"""A participant that runs on a real engine, without an agent."""

import sys
import threading
from itertools import count
from pathlib import Path

from pydrm.core.commands.nodes import Join
from pydrm.core.commands.request import Request
from pydrm.core.commands.resources import AddResources
from pydrm.core.commands.settings import Form
from pydrm.core.machine import Outcome
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.responses import Done
from pydrm.engine import Membership, Port, RaftStatus
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.errors import ConfigurationError

LEASE_TTL_MS = 600_000
_RETRY_S = 0.2


class Member:
    """A participant that forms the cluster and joins it."""

    _nonces = count()

    def __init__(self, name: str) -> None:
        self.name = name
        self.thread = 0
        self.applied_at: list[float] = []
        self.bug: Exception | None = None
        self.restored_count = 0
        self.stopped_while_locked: bool | None = None
        self._nonce = ""
        self._requested_at = float("-inf")

    def formed(self, port: Port, membership: Membership) -> None:
        self._port = port
        self._membership = membership
        self.thread = threading.get_ident()

    def applied(self, request: Request, outcome: Outcome, now: float) -> None:
        assert threading.get_ident() == self.thread
        self.applied_at.append(now)
        command = request.command
        if isinstance(command, Join) and command.nonce == self._nonce and isinstance(outcome.response, Done):
            self._port.propose_as((self.name, outcome.response.number))
            self._requested_at = float("inf")

    def restored(self, now: float) -> None:
        self.restored_count += 1

    def tick(self, now: float, status: RaftStatus) -> None:
        if self.bug is not None:
            raise self.bug
        if status.leader is None or now - self._requested_at < _RETRY_S:
            return
        self._requested_at = now
        if self._port.state.settings is None:
            if status.leads_since is not None:
                self._port.submit(Form(self._membership.cluster_id, self._membership.voters, LEASE_TTL_MS))
            return
        former = self._port.state.nodes.get(self.name)
        self._nonce = f"{self.name}-{next(self._nonces)}"
        replaces = former.incarnation if former else 0
        # Only Linux identifies a directory. Without that, a restarted member would wait for its former lease.
        directory = self._membership.directory if sys.platform == "linux" else str(self.directory or "")
        self._port.submit(Join(self.name, self._nonce, replaces, LEASE_TTL_MS, directory))

    def next_at(self, now: float) -> float:
        return now

    async def stopped(self) -> None:
        if self.directory is not None:
            try:
                LocalDisk().lock(self.directory).release()
                self.stopped_while_locked = False
            except ConfigurationError:
                self.stopped_while_locked = True

    directory: Path | None = None


def add(*ids: str, size: int = 10) -> AddResources:
    return AddResources(tuple(Definition(id, "websocket", bytes(size)) for id in ids))
