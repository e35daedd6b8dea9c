"""
Makes a trial cheap: replaces Raft with one shared log, and sockets with calls of the provider.

The manager, leases, leader's duties, state machine, agents and built-in kinds remain the real ones. Nothing is undone,
so use this in a child process. It depends on pydrm's internals, and fails on a version that lacks a name it replaces.
"""

import asyncio
import contextlib
import contextvars
import os
import socket
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any
from unittest import mock

from multidict import CIMultiDict
from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosedError, InvalidStatus
from websockets.http11 import Response

from benchmarks.providers.case import Case
from benchmarks.providers.clients import identify
from benchmarks.providers.provider import Provider
from pydrm.agent.lease import lease
from pydrm.agent.reports import capability_reporter
from pydrm.core.commands.request import Command, Request
from pydrm.core.machine import apply
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.responses import CommandResponse
from pydrm.core.state.state import State
from pydrm.engine import EngineStatus, Membership, Participant, RaftStatus
from pydrm.errors import Unavailable
from pydrm.handlers.http.client import HttpClient
from pydrm.handlers.http.response import HttpResponse, RequestFailed
from pydrm.handlers.websocket.kind import WebsocketKind
from pydrm.manager.lifecycle import node
from tests.scenarios.rate_limits.provider import now
from tests.support.virtual_time import VirtualHost, VirtualTime

_COMMIT_S = 0.004
_MESSAGE_S = 0.001
_GREETINGS = 5
_ERRORS = {"reset": ConnectionResetError, "refused": ConnectionRefusedError}


def install(case: Case, provider: Provider, clock: VirtualTime) -> None:
    log, network = _Log(case.node_names), _Network(case, provider)

    def select(timeout: float | None) -> tuple[()]:
        clock._now += max(timeout or 0, 1e-5)
        return ()

    for owner, name, replacement in (
        (node, "Engine", lambda config, participant, **_: _Engine(log, config.node, participant)),
        (HttpClient, "send", network.send),
        (WebsocketKind, "_dial", network.connect),
        # A version that bypasses these must not reach whatever listens at the provider's port.
        (socket.socket, "connect", lambda *_: os.abort()),
        # System calls.
        (clock.loop._selector, "select", select),
        (clock.loop, "_write_to_self", lambda: None),
        (clock.loop, "time", clock.now),
        (os, "fsync", lambda descriptor: None),
        # Periodic work that has no part in retries.
        (VirtualHost, "call_repeatedly", lambda *_: SimpleNamespace(stop=lambda: None)),
        (node, "FileQueue", lambda *_, **__: None),
        (capability_reporter, "_RECHECK_S", 60),
        (lease, "_RENEWALS_PER_TTL", 3),
    ):
        mock.patch.object(owner, name, replacement).start()


class _Network:
    """Turns the provider's responses into those of pydrm's HTTP client and websocket transport."""

    def __init__(self, case: Case, provider: Provider) -> None:
        self._case = case
        self._provider = provider

    async def send(
        self,
        context: object,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: object,
        timeout_s: float,
        **_: object,
    ) -> HttpResponse:
        try:
            async with asyncio.timeout(timeout_s):
                status, retry_after = await self._provider.request(*identify(url, headers))
                if status == "reset":
                    # The real client also repeats a request once if a kept connection is reset.
                    status, retry_after = await self._provider.request(*identify(url, headers))
        except TimeoutError as error:
            raise RequestFailed(f"no response within {timeout_s:g} s", sent=True, network_error=error) from None
        if status in _ERRORS:
            raise RequestFailed(status, sent=status == "reset", network_error=_ERRORS[status]())
        return HttpResponse(status, CIMultiDict({"Content-Length": "2", **_headers(retry_after)}), b"{}", url)

    async def connect(self, context: object, endpoint: Any) -> _Connection:
        name, sender, _ = identify(endpoint.url, endpoint.headers)
        status, retry_after = await self._provider.request(name, sender)
        if status in _ERRORS:
            raise _ERRORS[status](status)
        if status != 200:
            raise InvalidStatus(Response(status, "", Headers(_headers(retry_after))))
        return _Connection(self._provider, name, ["{}"] * _GREETINGS if self._case.is_chatty else [])


def _headers(retry_after: int) -> dict[str, str]:
    return {"Retry-After": str(retry_after)} if retry_after else {}


class _Connection:
    text_pongs = None
    buffered = 0

    def __init__(self, provider: Provider, name: str, messages: list[str]) -> None:
        self.is_open = True
        self._exit = contextlib.ExitStack()
        self._ended = self._exit.enter_context(provider.connected(name))
        self._messages = messages

    def is_behind(self) -> bool:
        return False

    async def recv(self) -> str:
        if self._messages:
            return self._messages.pop()
        await asyncio.shield(self._ended)
        self.abort()
        raise ConnectionClosedError(None, None)

    async def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        self.is_open = False
        self._exit.close()


class _Log:
    """Applies each command once, to a state that all nodes share. The oldest node leads."""

    def __init__(self, names: str) -> None:
        self.state = State()
        self.voters = tuple(Voter(name, f"replica-{name}") for name in names)
        self.participants: dict[str, Participant] = {}
        self.receivers: dict[str, Callable[..., None]] = {}
        self._pending: list[tuple[Command, asyncio.Future[CommandResponse] | None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._context = contextvars.Context()

    @property
    def leader(self) -> str | None:
        return next(iter(self.participants), None)

    def add(self, command: Command, response: asyncio.Future[CommandResponse] | None = None) -> None:
        self._pending.append((command, response))
        self.wake(_COMMIT_S)

    def wake(self, after_s: float) -> None:
        if self._timer is not None:
            if self._timer.when() <= now() + after_s:
                return
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(after_s, self._tick, context=self._context)

    def _tick(self) -> None:
        self._timer = None
        at, leader = now(), self.leader
        self._commit(at)
        # With this index, the leader looks for unfinished placement once a second, instead of after each command.
        index = int(at)
        for name, participant in self.participants.items():
            participant.tick(at, RaftStatus(0.0 if name == leader else None, leader, 1, index, at))
        wait_s = min(one.next_at(at) for one in self.participants.values()) - at
        self.wake(wait_s + 0.001 if wait_s > 0 else 0.05)

    def _commit(self, at: float) -> None:
        pending, self._pending = self._pending, []
        for command, response in pending:
            outcome = apply(self.state, request := Request(command))
            # Each node consumes these, as it normally has a state of its own.
            touched = dict(self.state.index.touched)
            for participant in self.participants.values():
                self.state.index.touched.update(touched)
                participant.applied(request, outcome, at)
            if response is not None and not response.done():
                response.set_result(outcome.response)


class _Engine:
    """One node's view of a `_Log`, as both its `Engine` and its `Port`."""

    def __init__(self, log: _Log, name: str, participant: Participant) -> None:
        self.state = log.state
        self.submit = log.add
        self._log = log
        self._name = name
        self._participant = participant

    async def start(self) -> None:
        self._participant.formed(self, Membership("providers", self._log.voters, f"disk-{self._name}"))
        if self.state.settings is not None:
            self._participant.restored(now())
        self._log.participants[self._name] = self._participant
        self._log.wake(_COMMIT_S)

    async def stop(self) -> None:
        del self._log.participants[self._name]
        await self._participant.stopped()

    async def propose(self, command: Command, *, timeout: float) -> CommandResponse:
        self._log.add(command, response := asyncio.Future())
        return await response

    def share_entries(self, is_joined: Callable[[], bool]) -> None:
        """Do nothing: entries cost nothing here."""

    async def read(self, look: Callable[[State], object]) -> object:
        return look(self.state)

    async def step_down(self) -> bool:
        return True

    def status(self) -> EngineStatus:
        linked, voters = tuple(self._log.participants), tuple(one.name for one in self._log.voters)
        return EngineStatus(
            self._log.leader, 1, has_majority=True, formed=True, linked=linked, votes=True, voters=voters
        )

    def serve(self, on_request: Callable[..., None]) -> None:
        self._log.receivers[self._name] = on_request

    async def request(self, node: str, payload: bytes, *, timeout: float) -> bytes:
        await asyncio.sleep(_MESSAGE_S)
        if node not in self._log.participants:
            raise Unavailable(f"{node} cannot be reached")
        self._log.receivers[node](self._name, payload, (response := asyncio.Future()).set_result)
        return await asyncio.sleep(_MESSAGE_S, await asyncio.shield(response))

    def leader_delay_s(self, now: float, *, is_late: bool) -> float:
        return 0.0

    def propose_as(self, client: object) -> None:
        pass
