"""
A template process that imports a node's modules and forks a node for each message on its socket.

The imports take half a second of CPU time, most of a node's cost in these tests. A fork then behaves like `python -m
pydrm`: it exits on its own, and its signals reach no other process.

    python template.py DESCRIPTOR [MODULE...]

`forks.py` is the client.
"""

import contextlib
import json
import os
import select
import signal
import socket
import struct
import sys
from importlib import import_module

MESSAGE_BYTES_MAX = 200_000
NUMBER = struct.Struct("i")

# What `pydrm run` imports, also after its start.
MODULES = (
    "aiohttp.web",
    "pydrm.admin.application",
    "pydrm.cli.main",
    "pydrm.cli.node",
    "pydrm.handlers.websocket.kind",
    "pydrm.handlers.websocket.transport.redirects",
)


def serve(control: socket.socket) -> list[str]:
    """Fork on request until the client is gone. Returns only in a child, with its code and arguments."""
    tellers: dict[int, socket.socket] = {}

    # A signal that arrives right before a blocking call doesn't interrupt it, and Python runs the handler only after
    # the call has returned. So the loop waits on a socket that each signal writes to, and the handler does nothing.
    signals, wakeup = socket.socketpair()
    wakeup.setblocking(False)
    signal.set_wakeup_fd(wakeup.fileno())
    signal.signal(signal.SIGCHLD, lambda number, frame: None)

    while True:
        readable, _, _ = select.select([control, signals], [], [])
        if signals in readable:
            signals.recv(1)
            report_exits(tellers)
            continue
        message, descriptors, _, _ = socket.recv_fds(control, MESSAGE_BYTES_MAX, 2)
        if not message:
            os._exit(0)
        output, told = descriptors
        teller = socket.socket(fileno=told)
        if not (pid := os.fork()):
            break
        os.close(output)
        tellers[pid] = teller
        with contextlib.suppress(BrokenPipeError):
            teller.sendall(NUMBER.pack(pid))

    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.set_wakeup_fd(-1)
    os.setsid()
    os.dup2(output, 1)
    os.dup2(output, 2)
    for other in (control, signals, wakeup, teller, *tellers.values()):
        other.close()
    os.close(output)
    asked = json.loads(message)
    os.environ.clear()
    os.environ.update(asked["environment"])
    arguments: list[str] = asked["arguments"]
    return arguments


def report_exits(tellers: dict[int, socket.socket]) -> None:
    """Send the exit code of each finished child, if its client is still connected."""
    for pid in list(tellers):
        ended, status = os.waitpid(pid, os.WNOHANG)
        if ended:
            with tellers.pop(pid) as teller, contextlib.suppress(BrokenPipeError):
                teller.sendall(NUMBER.pack(os.waitstatus_to_exitcode(status)))


if __name__ == "__main__":
    sys.path[0] = os.getcwd()
    for name in (*MODULES, *sys.argv[2:]):
        import_module(name)
    code, *sys.argv[1:] = serve(socket.socket(fileno=int(sys.argv[1])))
    exec(code or "import pydrm.__main__", {"__name__": "__main__"})
