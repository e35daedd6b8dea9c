"""`Editor`: a minimal Debug Adapter Protocol client that stands in for the debugger of VS Code and similar editors."""

import json
import socket
from types import TracebackType
from typing import Any, Self

from tests.support.waiting import PATIENCE_S

__all__ = ["Editor"]


class Editor:
    """Attached to the process in which `debugpy` listens on *port*, until the block is left."""

    def __init__(self, port: int) -> None:
        self._sock = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S)
        self._read = self._sock.makefile("rb")
        self._requests = 0

    def __enter__(self) -> Self:
        self._ask("initialize", adapterID="pydrm")
        self._ask("attach", justMyCode=False)
        self.wait_for("initialized")
        self._ask("configurationDone")
        self.wait_for("process")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._read.close()
        self._sock.close()

    def wait_for(self, event: str) -> dict[str, Any]:
        """Return the body of the next *event*; raise TimeoutError if it does not come."""
        while True:
            length = int(self._read.readline().removeprefix(b"Content-Length:"))
            self._read.readline()
            message = json.loads(self._read.read(length))
            assert message.get("success", True), message
            if message.get("event") == event:
                return message.get("body", {})

    def go_on(self, thread: int) -> None:
        """Resume *thread*, and all others, from the breakpoint."""
        self._ask("continue", threadId=thread)

    def _ask(self, command: str, **arguments: object) -> None:
        self._requests += 1
        request = {"seq": self._requests, "type": "request", "command": command, "arguments": arguments}
        body = json.dumps(request).encode()
        self._sock.sendall(b"Content-Length: %d\r\n\r\n%b" % (len(body), body))
