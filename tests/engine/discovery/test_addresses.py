"""Where a replica listens and probes, given the resolver's answers. Nothing is sent."""

import asyncio
import socket
from types import SimpleNamespace
from typing import Any

import pytest

from pydrm.engine import EngineConfig, Security
from pydrm.engine.discovery import addresses
from pydrm.engine.discovery.addresses import Addresses
from tests.engine.loops import on_a_loop

V4, V6 = "192.0.2.1", "2001:db8::1"
DUAL_STACK = ["2001:db8::2", "192.0.2.2"]


@pytest.fixture(autouse=True)
def _routes(monkeypatch: pytest.MonkeyPatch) -> None:
    def local_host(address: Any) -> str:
        host = address[1][0]
        return "127.0.0.1" if host.startswith("127.") else V6 if ":" in host else V4

    monkeypatch.setattr(addresses, "_local_host", local_host)


def resolving(records: dict[str, Any], bind: str = "") -> Addresses:
    async def resolve(name: str, port: int) -> list[Any]:
        response = records[name]
        if response is None:
            await asyncio.Event().wait()
        if isinstance(response, OSError):
            raise response
        return [(socket.AF_INET6 if ":" in host else socket.AF_INET, (host, port)) for host in response]

    discover = tuple(f"{name}:7001" for name in records)
    config = EngineConfig("orders", "a", bind, "", {}, None, "", security=Security(insecure=True), discover=discover)
    return Addresses(config, SimpleNamespace(resolve=resolve))


@on_a_loop
async def test_own_name_at_a_loopback_address_means_this_replica():
    found = resolving({"app1": ["127.0.1.1"], "app2": ["192.0.2.2"]})

    assert await found.own() == ((f"{V4}:7001",), f"{V4}:7001")
    assert await found.listed() == ((f"{V4}:7001", "192.0.2.2:7001"), (), "")


@pytest.mark.parametrize("step", [1, -1])
@on_a_loop
async def test_a_replica_does_not_listen_on_loopback_while_other_names_are_missing(step: int):
    records = [("app1", ["127.0.1.1"]), ("app2", socket.gaierror(socket.EAI_NONAME, "unknown"))]
    found = resolving(dict(records[::step]))

    assert await found.own() is None
    assert "no address for app2:7001" in found.problem


@on_a_loop
async def test_both_families_are_used():
    found = resolving({"orders": DUAL_STACK})

    assert await found.own() == ((f"[{V6}]:7001", f"{V4}:7001"), f"[{V6}]:7001")
    assert await found.listed() == (("192.0.2.2:7001", "[2001:db8::2]:7001"), (), "")


@on_a_loop
async def test_a_family_that_bind_excludes_is_probed_but_need_not_respond():
    found = resolving({"orders": DUAL_STACK}, bind="0.0.0.0:7001")

    assert await found.own() == (("0.0.0.0:7001",), f"{V4}:7001")
    assert await found.listed() == (("192.0.2.2:7001",), ("[2001:db8::2]:7001",), "")


@pytest.mark.parametrize("answer", [None, socket.gaierror(socket.EAI_AGAIN, "try again")])
@on_a_loop
async def test_a_lookup_timeout_is_reported(answer: OSError | None, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(addresses, "_LOOKUP_TIMEOUT_S", 0.01)
    found = resolving({"app1": ["192.0.2.2"], "app2": answer})

    await found.own()

    assert "the DNS lookup of app2:7001 timed out" in (await found.listed()).problem


@on_a_loop
async def test_missing_route_is_reported(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(addresses, "_local_host", lambda address: "")
    found = resolving({"orders": DUAL_STACK})

    assert await found.own() is None
    assert found.problem == "no route to the addresses of `discover`: set bind and advertise"
