"""
Implements `guard_ports`: passes a handler's connections to certain ports to `hold.guard`, whichever library makes them.

The first run of such a handler wraps `socket.socket.connect` and `connect_ex` for the rest of the process. uvloop
connects in C, so its `create_connection` is wrapped too. The wrappers only act in the context of such a handler, which
its tasks and `asyncio.to_thread` calls inherit. Nothing is wrapped in an application that doesn't use the option.
"""

import asyncio
import functools
import socket
import sys
import threading
from collections.abc import Callable, Iterable
from typing import Any

from pydrm.agent.handles.app_code.run import CURRENT_RUN, Run
from pydrm.agent.lease.fence import closable, shut
from pydrm.errors import ConfigurationError, Fenced

_PORT_MAX = 65_535
_installing = threading.Lock()
_wrapped: set[str] = set()


def checked_ports(ports: object) -> frozenset[int]:
    """Return *ports* as a set. Raises `ConfigurationError` unless it is a collection of ports that can be guarded."""
    if isinstance(ports, Iterable) and not isinstance(ports, (str, bytes)):
        listed = list(ports)
        # A pool's thread would keep the context of the handler that happened to start it, for all later jobs.
        if listed and sys.flags.thread_inherit_context:
            raise ConfigurationError(
                "would also cut off the app's own connections, because threads inherit context variables here; "
                "set PYTHON_THREAD_INHERIT_CONTEXT=0, or use hold.guard",
                field="guard_ports",
            )
        if all(isinstance(port, int) and not isinstance(port, bool) and 0 < port <= _PORT_MAX for port in listed):
            return frozenset(listed)
    raise ConfigurationError(
        f"must be a list of port numbers from 1 to {_PORT_MAX}, such as [443], not {ports!r}", field="guard_ports"
    )


def install() -> None:
    """
    Wrap the functions through which the running event loop and its threads connect. Idempotent.

    Raises:
        ConfigurationError: The event loop is of an unknown type, so it might connect unnoticed.
    """
    loop = asyncio.get_running_loop()
    packages = {base.__module__.partition(".")[0] for base in type(loop).__mro__}
    if "pydrm" in packages:
        return  # the simulator has no real sockets
    if "uvloop" not in packages and not isinstance(loop, asyncio.SelectorEventLoop):
        raise ConfigurationError(
            f"works only on the event loops of asyncio and uvloop, not on {type(loop).__qualname__}; use hold.guard",
            field="guard_ports",
        )
    with _installing:
        for name in {"connect", "connect_ex"} - _wrapped:
            setattr(socket.socket, name, _guarding(getattr(socket.socket, name)))
            _wrapped.add(name)
    if "uvloop" in packages and not hasattr(loop, "_pydrm_guards_ports"):
        vars(loop).update(create_connection=_connecting_in_python(loop), _pydrm_guards_ports=True)


def _guarding(connect: Callable[[socket.socket, Any], Any]) -> Callable[[socket.socket, Any], Any]:
    @functools.wraps(connect)
    def guarded(sock: socket.socket, address: Any, /) -> Any:
        run = CURRENT_RUN.get()
        if run is None or not isinstance(address, tuple) or len(address) < 2 or address[1] not in run.ports:
            return connect(sock, address)
        if (context := run.context) is None:
            raise _fenced(run, address[1])
        context.lease.guard(sock)
        try:
            return connect(sock, address)
        finally:
            # The run may have ended while this thread was between the two calls. Shutting down a socket that is not yet
            # connected has no lasting effect.
            if run.context is None:
                shut(closable(sock))
                raise _fenced(run, address[1])

    return guarded


def _fenced(run: Run, port: int) -> Fenced:
    return Fenced(
        f"cannot connect to port {port}: this code was started by the handler of resource "
        f"{run.fields['resource']!r}, which has exited and lists the port in guard_ports"
    )


def _connecting_in_python(loop: asyncio.AbstractEventLoop) -> Callable[..., Any]:
    """Return a `create_connection` for *loop* that connects to guarded ports with `socket.socket.connect`."""
    original: Callable[..., Any] = loop.create_connection

    async def create_connection(protocol_factory: Any, host: Any = None, port: Any = None, **options: Any) -> Any:
        run = CURRENT_RUN.get()
        if run is None or options.get("sock") is not None or str(port) not in map(str, run.ports):
            return await original(protocol_factory, host, port, **options)
        if options.get("ssl") and options.get("server_hostname") is None:
            options["server_hostname"] = host
        lookup = {name: options.pop(name, 0) for name in ("family", "proto", "flags")}
        options["sock"] = sock = await _connect(loop, host, port, options.pop("local_addr", None), lookup)
        try:
            return await original(protocol_factory, **options)
        except BaseException:
            sock.close()
            raise

    return create_connection


async def _connect(
    loop: asyncio.AbstractEventLoop, host: Any, port: Any, local_address: Any, lookup: dict[str, int]
) -> socket.socket:
    """Connect to the first address of *host* that accepts the connection."""
    failure = OSError(f"no address found for {host!r}")
    for family, kind, proto, _, address in await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, **lookup):
        sock = None
        try:
            sock = socket.socket(family, kind, proto)
            sock.setblocking(False)
            if local_address is not None:
                sock.bind((await loop.getaddrinfo(*local_address[:2], family=family, type=kind))[0][4])
            await loop.sock_connect(sock, address)
        except BaseException as error:
            if sock is not None:
                sock.close()
            if not isinstance(error, OSError):
                raise
            failure = error
        else:
            return sock
    raise failure
