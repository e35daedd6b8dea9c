"""`abort`: closes a connection immediately, discarding unsent data."""

import asyncio
import contextlib

from pydrm.agent.lease.fence import closable, shut
from pydrm.agent.lease.unsent import close_gracefully, resets_on_close, unsent_bytes


def abort(transport: asyncio.WriteTransport) -> None:
    """Close *transport* and discard unsent data. Idempotent."""
    stop_sending(transport)
    # Some Python releases raise this for a transport that has finished closing (CPython issue 156512).
    with contextlib.suppress(AttributeError):
        transport.abort()


def stop_sending(transport: asyncio.BaseTransport) -> None:
    """
    Reset the connection if the kernel has data queued for it, and otherwise let it end with a FIN.

    Call it right before *transport* is closed.
    """
    # A closed transport may raise either of these.
    with contextlib.suppress(AttributeError, OSError):
        sock = transport.get_extra_info("socket")
        if sock is None or sock.fileno() == -1:
            return
        is_queued = unsent_bytes(sock.fileno())
        if not is_queued and not resets_on_close(sock):
            return
        # uvloop may still report the descriptor of a closed transport, which another connection may have reused.
        ends = (transport.get_extra_info("sockname"), transport.get_extra_info("peername"))
        if (sock.getsockname(), sock.getpeername()) != ends:
            return
        if is_queued:
            shut(closable(sock))
        else:
            close_gracefully(sock)  # uvloop bypasses `OwnSocket.close`


def expect_close(transport: asyncio.BaseTransport | None) -> None:
    """
    Let the connection end with a FIN, unless the kernel has data queued for it.

    Call it when *transport* is about to close itself, and will send no more application data.
    """
    with contextlib.suppress(AttributeError, OSError):
        if transport is not None and not unsent_bytes(transport.get_extra_info("socket").fileno()):
            stop_sending(transport)
