"""Results that are combined from several addresses, nodes, batches or retries, in each order."""

import asyncio
import errno
import itertools
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pydrm import Client, ClusterRefused, Resource, Unavailable
from pydrm.client.connection import HttpConnection, Unanswered
from pydrm.manager.web.remote_node import RemoteNode
from pydrm.text.timeouts import failover_grace_s

# How one attempt ends, from the failure that says most about the cluster to the one that says least.
FAILURES = {
    "no quorum": ("no-majority", False),
    "frozen": ("timeout", False),
    "died": ("unreachable", False),
    "stopping": ("unsent", True),
    "down": ("unreachable", True),
}
OK, NOT_FOUND = (200, b'{"ids": []}'), (404, b'{"error": "no such voter", "reason": "not-found"}')


def client_with(monkeypatch: pytest.MonkeyPatch, *outcomes: Any, nodes: int = 0) -> Client:
    """Return a client whose attempts end with *outcomes*. By default, it knows one node for each."""
    left = list(outcomes)

    def exchange(*_: object, **__: object) -> Any:
        if (outcome := left.pop(0)) in FAILURES:
            raise Unanswered(outcome, reason=FAILURES[outcome][0], unsent=FAILURES[outcome][1])
        return outcome

    monkeypatch.setattr(HttpConnection, "open", lambda connection: None)
    monkeypatch.setattr(HttpConnection, "exchange", exchange)
    return Client([f"127.0.0.1:{port + 1}" for port in range(nodes or len(outcomes))])


@pytest.mark.parametrize("nodes", [1, 2, 3, 5])
def test_no_node_rejects_a_change_while_a_default_client_still_waits(
    monkeypatch: pytest.MonkeyPatch, nodes: int
) -> None:
    """Each silent node halves the timeout for the next. A blocked node infers the client's patience from it."""
    clock, attempts = [0.0], []

    def exchange(*_: object, timeout_s: float, grace_s: float) -> Any:
        attempts.append((timeout_s, grace_s))
        clock[0] += timeout_s + grace_s
        raise Unanswered("frozen", reason="timeout")

    client = client_with(monkeypatch, nodes=nodes)
    monkeypatch.setattr(HttpConnection, "exchange", exchange)
    monkeypatch.setattr("pydrm.client.failover.time", SimpleNamespace(monotonic=lambda: clock[0]))
    with pytest.raises(Unanswered):
        client.pause("r1")

    assert len(attempts) == nodes
    assert [grace_s for _, grace_s in attempts] == pytest.approx([failover_grace_s(sent_s) for sent_s, _ in attempts])


def test_the_error_of_several_nodes_does_not_depend_on_their_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """The reason decides the exit code of a command, and "unsent" promises that nothing has happened."""
    for order in (*itertools.permutations(FAILURES, 2), *itertools.permutations(FAILURES, 3)):
        with pytest.raises(Unanswered) as raised:
            client_with(monkeypatch, *order).pause("r1")

        assert (raised.value.reason, raised.value.unsent) == FAILURES[min(order, key=[*FAILURES].index)], order
        assert str(raised.value) == "; ".join(order)


@pytest.mark.parametrize("before", [("down", "stopping"), ("stopping", "down"), ("down", "died"), ("died", "down")])
def test_any_earlier_attempt_may_have_made_the_change(monkeypatch: pytest.MonkeyPatch, before: tuple[str, ...]) -> None:
    assert client_with(monkeypatch, *before, OK).remove("r1") == (["r1"] if "died" in before else [])

    voters = client_with(monkeypatch, *before, NOT_FOUND).voters
    if "died" in before:
        voters.remove("c")
    else:
        with pytest.raises(ClusterRefused):
            voters.remove("c")


@pytest.mark.parametrize("order", [("down", "died"), ("died", "down")])
def test_a_call_that_is_not_idempotent_ends_at_the_first_unknown_result(
    monkeypatch: pytest.MonkeyPatch, order: tuple[str, ...]
) -> None:
    with pytest.raises(Unavailable, match=r"died$") as raised:
        client_with(monkeypatch, *order, OK).send("r1", "x")

    assert not raised.value.unsent


@pytest.mark.parametrize("done", [0, 1])
@pytest.mark.parametrize("verb", ["add", "remove"])
def test_a_call_is_not_unsent_after_its_first_batch(monkeypatch: pytest.MonkeyPatch, verb: str, done: int) -> None:
    monkeypatch.setattr("pydrm.client.bulk_add.PART_MAX", 1)
    monkeypatch.setattr("pydrm.client.client.PART_IDS_MAX", 1)
    checks = [OK, OK] if verb == "add" else []
    client = client_with(monkeypatch, *checks, *[OK] * done, "down", nodes=1)

    with pytest.raises(Unavailable) as raised:
        getattr(client, verb)(Resource("r1", kind="feed"), Resource("r2", kind="feed"))

    assert raised.value.unsent == (not done)


@pytest.mark.parametrize("order", [("down", "down"), ("down", "died"), ("died", "down")])
def test_a_forwarded_call_is_only_unsent_if_all_of_its_attempts_are(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, order: tuple[str, ...]
) -> None:
    monkeypatch.setattr("pydrm.manager.web.remote_node._LAST_RETRIES", 1)
    monkeypatch.setattr("pydrm.manager.web.remote_node._RETRY_S", 0)
    client_with(monkeypatch, *order)
    remote = RemoteNode(tmp_path / "socket", may_return=lambda: False)

    with pytest.raises(Unavailable, match=order[-1]) as raised:
        asyncio.run(remote.call("", "refresh", ("source",), {"timeout": 600}, is_retried=True))

    assert raised.value.unsent == ("died" not in order)


class Host:
    """A host name whose addresses are called after their behaviour. None of them accepts a connection."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *addresses: str) -> None:
        self.now_s = 0.0
        self.tried: list[str] = []

        def connect(sock: socket.socket, to: tuple[str, int]) -> None:
            self.tried.append(to[0])
            if to[0] == "drops":
                self.now_s += sock.gettimeout() or 0
                raise TimeoutError("timed out")
            raise OSError(errno.ECONNREFUSED if to[0] == "refuses" else errno.ENETUNREACH, to[0])

        found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 8001)) for address in addresses]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        monkeypatch.setattr(socket.socket, "connect", connect)
        monkeypatch.setattr("pydrm.client.connection.time", SimpleNamespace(monotonic=lambda: self.now_s))


def test_the_addresses_of_a_name_share_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Host(monkeypatch, *["drops"] * 4)

    with pytest.raises(Unavailable, match="timed out"):
        Client("orders.test:8001", timeout=8).status()

    assert (len(host.tried), host.now_s) == (4, pytest.approx(8))


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize("other", ["drops", "no route"])
def test_a_refusal_by_any_address_is_reported(monkeypatch: pytest.MonkeyPatch, other: str, step: int) -> None:
    Host(monkeypatch, *["refuses", other][::step])

    with pytest.raises(Unavailable, match="check that the node is running"):
        Client("orders.test:8001").status()
