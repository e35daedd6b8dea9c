"""Which addresses a node passes on, and which round trip counts."""

from types import SimpleNamespace

import pytest

from pydrm.engine.links.frames import Ping
from pydrm.engine.links.neighbours import Neighbours


def node_a(voters: str, *, bind: str = "0.0.0.0:7001", local_host: str = "10.0.0.1"):
    transport = SimpleNamespace(bind=bind, sent=[], suggested={})
    transport.local_host = lambda peer: local_host
    transport.hello_of = lambda peer: object()
    transport.send = lambda peer, frame: transport.sent.append(frame)
    transport.suggest = lambda addresses: setattr(transport, "suggested", addresses)
    neighbours = Neighbours("a", transport)
    neighbours.tick(0.0, voters, 3.0)
    return neighbours, transport


@pytest.mark.parametrize(
    ("advertised", "bind", "local_host", "expected"),
    [
        ("a.orders:7001", "0.0.0.0:7001", "10.0.0.1", "10.0.0.1:7001"),
        ("a.orders:7001", "[::]:7001", "fd00::1", "[fd00::1]:7001"),
        ("a.orders:7001", "10.0.0.2:7001", "10.0.0.1", "10.0.0.2:7001"),
        ("192.0.2.1:9000", "0.0.0.0:7001", "10.0.0.1", "192.0.2.1:9000"),
    ],
)
def test_a_reply_has_an_address_that_needs_no_dns(advertised: str, bind: str, local_host: str, expected: str):
    neighbours, transport = node_a("abc", bind=bind, local_host=local_host)

    neighbours.receive("b", Ping(5.0), 1.0, advertised)

    assert transport.sent[-1] == Ping(5.0, is_reply=True, address=expected)


def test_addresses_are_used_and_passed_on_only_while_their_source_is_connected():
    neighbours, transport = node_a("abcd")
    voters = (("c", "10.0.0.3:7001"), ("d", "10.0.0.1:7001"))  # d has a's private address, behind another NAT

    neighbours.receive("b", Ping(0.0, is_reply=True, address="10.0.0.2:7001", voters=voters), 0.1, "a.orders:7001")
    neighbours.receive("c", Ping(0.0), 0.1, "a.orders:7001")

    assert transport.suggested == {"c": "10.0.0.3:7001"}
    assert transport.sent[-1].voters == (("b", "10.0.0.2:7001"),)

    neighbours.unlinked("b")
    neighbours.receive("c", Ping(0.0), 0.2, "a.orders:7001")

    assert (transport.suggested, transport.sent[-1].voters) == ({}, ())


def test_the_round_trip_ignores_outliers_and_a_distant_voter_that_no_failover_needs():
    neighbours, _ = node_a("abcde")

    for peer, round_trip_s in {"b": 0.001, "c": 0.002, "d": 0.05, "e": 0.3}.items():
        for sample_s in (round_trip_s, 2.0):
            neighbours.receive(peer, Ping(0.0, is_reply=True), sample_s, "a.orders:7001")

    assert neighbours.round_trip_s == 0.05
