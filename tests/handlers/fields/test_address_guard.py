"""Which addresses are public, including those that embed another address."""

import pytest

from pydrm.handlers.fields.address_guard import address_problem, network_of


@pytest.mark.parametrize(
    "address",
    [
        "0.0.0.0",
        "10.0.0.1",
        "100.64.0.1",
        "127.0.0.1",
        "168.63.129.16",
        "::ffff:168.63.129.16",
        "64:ff9b::168.63.129.16",
        "169.254.169.254",
        "172.16.0.1",
        "192.168.1.1",
        "192.0.0.8",
        "192.0.0.100",
        "192.0.2.1",
        "198.18.0.1",
        "224.0.0.1",
        "239.1.1.1",
        "240.0.0.1",
        "255.255.255.255",
        "::",
        "::1",
        "::127.0.0.1",
        "::ffff:10.0.0.1",
        "::ffff:169.254.169.254",
        "64:ff9b::10.0.0.1",
        "64:ff9b::7f00:1",
        "64:ff9b:1::1",
        "2002:7f00:1::1",
        "2002:a00:1::",
        "2001:0:1:2:3:4:f5ff:fffe",
        "2001:db8::1",
        "3fff::1",
        "5f00::1",
        "4000::1",
        "fc00::1",
        "fd12:3456::1",
        "fe80::1",
        "fe80::1%eth0",
        "fec0::1",
        "ff02::1",
        "not-an-address",
    ],
)
def test_non_public_address_is_rejected(address: str):
    """In any notation."""
    assert address_problem(address, ()) != ""


@pytest.mark.parametrize(
    "address",
    [
        "93.184.215.14",
        "168.63.129.17",
        "192.0.0.9",
        "172.32.0.1",
        "2606:2800:21f:cb07:6820:80da:af6b:8b2c",
        "64:ff9b::808:808",
    ],
)
def test_public_address_is_accepted(address: str):
    """Also through address translation."""
    assert address_problem(address, ()) == ""


@pytest.mark.parametrize("address", ["10.1.2.3", "::ffff:10.1.2.3", "64:ff9b::a01:203"])
def test_allowlisted_address_is_accepted(address: str):
    """The address that counts is the one that a packet reaches."""
    assert address_problem(address, (network_of("10.1.0.0/16"),)) == ""
    assert address_problem(address, (network_of("10.2.0.0/16"),)) != ""
