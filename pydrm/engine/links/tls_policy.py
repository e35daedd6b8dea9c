"""
`TlsPolicy`: which addresses a node may use without TLS: only loopback, unless `insecure` is set.
"""

from __future__ import annotations

import ipaddress

import msgspec

from pydrm.errors import ConfigurationError
from pydrm.system.address import is_loopback, split_address
from pydrm.system.dns import numeric_host, resolve
from pydrm.system.log import event, get_logger
from pydrm.text.doc_pages import see

_log = get_logger("pydrm.engine.reach")


class TlsPolicy(msgspec.Struct, frozen=True):
    """
    Attributes:
        tls: Whether all links are under TLS.
        insecure: Whether the configuration allows links without TLS beyond loopback.
    """

    tls: bool
    insecure: bool

    async def check_bind(self, bind: str) -> None:
        """Raises ConfigurationError if listening there needs TLS, or OSError if there is no such host."""
        if self.tls or await _is_local(bind):
            return
        if not self.insecure:
            message = (
                f"is required, because bind is {bind} and not on loopback. Make certificates with `pydrm certs`, "
                f"or set insecure = true in a network that only the nodes can reach; {see('security')}"
            )
            raise ConfigurationError(message, field="tls_cert")
        _log.warning(
            "insecure = true: any host that reaches %s can read the nodes' messages and act as a node",
            bind,
            extra=event("tls.insecure"),
        )

    async def covers(self, address: str) -> bool:
        """Whether *address* may be dialled. Raises OSError if there is no such host."""
        return self.tls or self.insecure or await _is_local(address)


async def _is_local(address: str) -> bool:
    """Whether *address* is on loopback. For a host name, whether all of its addresses are."""
    host, port = split_address(address)
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return all(is_loopback(f"{numeric_host(found)}:{port}") for found in await resolve(host, port))
    return is_loopback(address)
