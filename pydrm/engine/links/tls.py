"""
Loads and reloads this node's certificate, key and trusted CAs, and decides which addresses require TLS.

    Rule 1.  Both ends present a certificate signed by a CA in `ca`, over TLS 1.3. Older versions are never needed,
             because both ends are pydrm. Sessions are not resumed: that would skip the certificate.
    Rule 2.  The certificate names the node; see `channel`. Identical replicas share one for `ANY_REPLICA`, and
             accept no other. Named nodes never accept that one.
    Rule 3.  The files are checked before each new link and at least every second. New files are first tested with an
             in-memory handshake. If they do not match, belong to another node, or would be rejected by peers, a warning
             is logged and the previous files stay in use.
    Rule 4.  A link survives a change of the files, but is closed when one of its certificates expires.

All dates are compared with the host's wall clock, as OpenSSL does it.
"""

from __future__ import annotations

import ipaddress
import ssl
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from pydrm.engine.links.channel import Certificate, Channel, TlsFailed, moment, proven
from pydrm.errors import ConfigurationError
from pydrm.system.address import is_loopback, split_address
from pydrm.system.dns import numeric_host, resolve
from pydrm.system.log import event, get_logger
from pydrm.system.tls_context import ANY_REPLICA, context_of, stamp
from pydrm.text.doc_pages import see

_log = get_logger("pydrm.engine.tls")

_DAY_S = 86_400.0
_RENEW_BEFORE_S = 14 * _DAY_S
_PROOF_RETRY_S = 10.0


_policy_log = get_logger("pydrm.engine.reach")


class TlsFiles(msgspec.Struct, frozen=True):
    """Paths to PEM files: this node's certificate chain, its key, and the CAs that sign the peers' certificates."""

    cert: Path
    key: Path
    ca: Path


class Security(msgspec.Struct, frozen=True):
    """
    Attributes:
        tls: None for a node that stays on loopback.
        insecure: Whether the node may use addresses other than loopback without TLS.
    """

    tls: TlsFiles | None = None
    insecure: bool = False


class _Credentials(msgspec.Struct, frozen=True):
    """
    Attributes:
        certificate: This node's certificate; None if peers would reject it.
        fault: The reason for that rejection.
    """

    dialling: ssl.SSLContext
    accepting: ssl.SSLContext
    certificate: Certificate | None
    fault: str


class Tls:
    """This node's TLS credentials. No file is read until `load` is called."""

    def __init__(self, files: TlsFiles, cluster: str, node: str, *, wall: Callable[[], float] = time.time) -> None:
        """*wall* returns the current Unix time."""
        self._files = files
        self._cluster = cluster
        self._node = node
        self._command = "pydrm certs replicas" if node == ANY_REPLICA else f"pydrm certs node {node}"
        self._wall = wall
        self._stamps: object = None
        self._credentials: _Credentials | None = None
        self._proved_at = self._warned_at = float("-inf")

    def load(self) -> None:
        """
        Read the files. A certificate that peers will reject does not prevent startup, since it may be renewed later.

        Raises:
            ConfigurationError: The files cannot be read, do not match, or belong to another node.
        """
        self._stamps = self._file_stamps()
        self._adopt(self._read())

    def look(self) -> None:
        """Read the files again if they have changed, and warn if the certificate expires soon."""
        assert self._credentials is not None
        stamps = self._file_stamps()
        # A certificate that was not valid yet may be valid now.
        again = self._credentials.fault and not 0 <= self._wall() - self._proved_at < _PROOF_RETRY_S
        if stamps != self._stamps or again:
            self._stamps = stamps
            self._reload()
        self._warn_about_expiry()

    def channel(self, *, dials: bool) -> Channel:
        """Create a channel for a new connection, with the current credentials."""
        self.look()
        assert self._credentials is not None
        return Channel(self._credentials.dialling if dials else self._credentials.accepting, dials=dials)

    def rejection_reason(self, theirs: Certificate, expected: str) -> str:
        """
        Return the reason for rejecting the certificate *theirs*, or "" to accept it.

        *expected* is a node's name, or "" for any.
        """
        named = f"its certificate is for node {theirs.node!r}, cluster {theirs.cluster!r}"
        if not theirs.node:
            return f"its certificate does not name one node: pydrm://{self._cluster}/NODE must be a subjectAltName"
        if theirs.cluster != self._cluster:
            return f"{named}; this node belongs to cluster {self._cluster!r}"
        if (theirs.node == ANY_REPLICA) != (self._node == ANY_REPLICA):
            return f"{named}; nodes with `discover`, and only these, use the certificate from `pydrm certs replicas`"
        if expected and theirs.node not in (expected, ANY_REPLICA):
            return f"{named}; {expected!r} was expected there"
        return ""

    def lasts_until(self, theirs: Certificate) -> float:
        """Return the Unix time at which the first of the two certificates expires."""
        mine = self._credentials.certificate if self._credentials is not None else None
        return min(theirs.expires, mine.expires) if mine is not None else theirs.expires

    def is_over(self, until: float) -> bool:
        return self._wall() > until

    @property
    def problem(self) -> str:
        """Why peers reject this node's certificate, or ""."""
        if self._credentials is None:
            return ""
        if self._credentials.fault:
            return f"this node's certificate ({self._files.cert}) {self._credentials.fault}"
        certificate = self._credentials.certificate
        if certificate is not None and self.is_over(certificate.expires):
            return self._expired(certificate)
        return ""

    # --- files -------------------------------------------------------------------------------------------------------

    def _file_stamps(self) -> object:
        return [stamp(path) for path in (self._files.cert, self._files.key, self._files.ca)]

    def _read(self) -> _Credentials:
        """Read and test the files. Raises ConfigurationError."""
        files = self._files
        dialling = context_of(ssl.PROTOCOL_TLS_CLIENT, cert=files.cert, key=files.key, ca=files.ca)
        accepting = context_of(ssl.PROTOCOL_TLS_SERVER, cert=files.cert, key=files.key, ca=files.ca)
        self._proved_at = self._wall()
        try:
            mine = proven(Channel(dialling, dials=True), Channel(accepting, dials=False))
        except TlsFailed as failure:
            return _Credentials(dialling, accepting, None, failure.fault or f"cannot be used: {failure}")
        if rejection_reason := self.rejection_reason(mine, self._node):
            raise ConfigurationError(
                f"{files.cert}: {rejection_reason}. Make one with `{self._command}`", field="tls_cert"
            )
        return _Credentials(dialling, accepting, mine, "")

    def _reload(self) -> None:
        assert self._credentials is not None
        try:
            read = self._read()
        except ConfigurationError as error:
            self._keep_previous(str(error))
            return
        if read.fault and not self._credentials.fault:
            self._keep_previous(f"tls_cert: {self._files.cert} {read.fault}")
        elif read.fault and read.fault == self._credentials.fault:
            self._credentials = read  # logged already
        else:
            self._adopt(read)

    def _keep_previous(self, reason: str) -> None:
        _log.warning(
            "ignoring the new TLS files and keeping the previous ones: %s",
            reason,
            extra=event("tls.files_unusable", node=self._node),
        )

    def _adopt(self, credentials: _Credentials) -> None:
        self._credentials = credentials
        self._warned_at = float("-inf")
        if credentials.certificate is None:
            _log.error("peers will reject this node: %s", self.problem, extra=event("tls.refused", node=self._node))
        else:
            serial, until = credentials.certificate.serial, moment(credentials.certificate.expires)
            _log.info(
                "this node uses certificate %s, valid until %s",
                serial,
                until,
                extra=event("tls.certificate", node=self._node),
            )
            self._warn_about_expiry()

    def _warn_about_expiry(self) -> None:
        certificate = self._credentials.certificate if self._credentials is not None else None
        now = self._wall()
        if certificate is None or now - self._warned_at < _DAY_S:
            return
        # Short-lived certificates that are renewed daily must not cause a daily warning.
        notice_s = min(_RENEW_BEFORE_S, (certificate.expires - certificate.begins) / 3)
        left_s = certificate.expires - now
        if left_s < 0:
            self._warned_at = now
            _log.error(
                "peers reject this node: %s",
                self._expired(certificate),
                extra=event("tls.refused", node=self._node),
            )
        elif left_s < notice_s:
            self._warned_at = now
            _log.warning(
                "this node's certificate (%s) is valid until %s only; renew it with `%s --force`",
                self._files.cert,
                moment(certificate.expires),
                self._command,
                extra=event("tls.expires_soon", node=self._node),
            )

    def _expired(self, certificate: Certificate) -> str:
        return (
            f"this node's certificate ({self._files.cert}) has expired on {moment(certificate.expires)}; "
            f"renew it with `{self._command} --force`"
        )


class TlsPolicy(msgspec.Struct, frozen=True):
    """
    Restricts a node without TLS to loopback addresses, unless `insecure` is set.

    Attributes:
        tls: Whether all links use TLS.
        insecure: Whether the configuration allows links without TLS beyond loopback.
    """

    tls: bool
    insecure: bool

    async def check_bind(self, bind: str) -> None:
        """Raise ConfigurationError if listening on *bind* requires TLS, or OSError if the host is unknown."""
        if self.tls or await _is_local(bind):
            return
        if not self.insecure:
            message = (
                f"is required, because bind is {bind} and not on loopback. Make certificates with `pydrm certs`, "
                f"or set insecure = true in a network that only the nodes can reach; {see('security')}"
            )
            raise ConfigurationError(message, field="tls_cert")
        _policy_log.warning(
            "insecure = true: any host that reaches %s can read the nodes' messages and act as a node",
            bind,
            extra=event("tls.insecure"),
        )

    async def covers(self, address: str) -> bool:
        """Return whether *address* may be dialled. Raises OSError if the host is unknown."""
        return self.tls or self.insecure or await _is_local(address)


async def _is_local(address: str) -> bool:
    """Return whether *address* resolves to loopback addresses only."""
    host, port = split_address(address)
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return all(is_loopback(f"{numeric_host(found)}:{port}") for found in await resolve(host, port))
    return is_loopback(address)
