"""RPC endpoints that are connected without sockets."""

import asyncio
from collections.abc import Collection

from pydrm.engine.links.frames import Frame
from pydrm.engine.links.rpc import Rpc, RpcRequest


class Wires:
    """
    Links without sockets.

    Attributes:
        cut: Pairs that are not linked.
        carried: Every frame, with its sender and receiver.
        full: Peers whose backlog is too long for RPC messages.
        listed: How often all links were iterated.
    """

    def __init__(self, *names: str) -> None:
        self.cut: set[frozenset[str]] = set()
        self.carried: list[tuple[str, str, Frame]] = []
        self.full: set[str] = set()
        self.listed = 0
        self.offices = {name: Office(name, self) for name in names}

    def linked(self, name: str) -> Collection[str]:
        self.listed += 1
        return [other for other in self.offices if self.is_linked(name, other)]

    def is_linked(self, name: str, other: str) -> bool:
        return other != name and frozenset({name, other}) not in self.cut

    def lose(self, one: str, other: str) -> None:
        self.cut.add(frozenset({one, other}))
        self.offices[one].post.unlinked(other)
        self.offices[other].post.unlinked(one)


class Clock:
    def now(self) -> float:
        return asyncio.get_running_loop().time()


class Office:
    """One node's RPC endpoint. It echoes each request unless told to be silent."""

    def __init__(self, name: str, wires: Wires) -> None:
        self.name = name
        self.silent = False
        self.questions: list[RpcRequest] = []
        self._wires = wires
        self.post = Rpc(
            name,
            f"nonce-{name}",
            self,
            linked=lambda: wires.linked(name),
            is_linked=lambda peer: wires.is_linked(name, peer),
            leader=lambda: "b",
            clock=Clock(),
            deliver=self._asked,
        )

    def send(self, peer: str, frame: Frame) -> None:
        self._wires.carried.append((self.name, peer, frame))
        asyncio.get_running_loop().call_soon(self._arrive, peer, frame)

    def _arrive(self, peer: str, frame: Frame) -> None:
        if self._wires.is_linked(self.name, peer):
            self._wires.offices[peer].post.receive(self.name, frame)

    def backlog(self, peer: str) -> int:
        return 10**9 if peer in self._wires.full else 0

    def _asked(self, question: RpcRequest) -> None:
        self.questions.append(question)
        if not self.silent:
            self.post.respond(question, b"re: " + question.payload)

    def ask(self, to: str, payload: bytes = b"?", timeout_s: float = 5.0) -> asyncio.Future[bytes]:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def resolve(result: bytes | BaseException) -> None:
            assert not future.done()
            if isinstance(result, BaseException):
                future.set_exception(result)
            else:
                future.set_result(result)

        self.post.request(to, payload, Clock().now() + timeout_s, resolve)
        return future
