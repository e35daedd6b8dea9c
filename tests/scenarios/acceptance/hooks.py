"""
`Hooks`: a webhook receiver that records its requests.

It runs on threads of the test process, so its records survive when nodes are killed.
"""

import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

import attrs
from standardwebhooks import Webhook as Verifier

__all__ = ["SECRET", "Hooks", "Posted"]

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"


@attrs.frozen
class Posted:
    """One request: its subscription, its webhook-id and the publisher's name for it."""

    subscription: str
    id: str
    content: Any
    at_s: float


class Hooks:
    """
    A webhook receiver.

    Args:
        delay_s: The time per request, so that a node can be killed meanwhile.
    """

    def __init__(self, delay_s: float = 0.0) -> None:
        self._posted: list[Posted] = []
        self._lock = threading.Lock()
        hooks = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                content = Verifier(SECRET).verify(body, {k.lower(): v for k, v in self.headers.items()})
                hooks._record(Posted(self.path[1:], self.headers["webhook-id"], content, time.monotonic()))
                time.sleep(delay_s)
                self.send_response(204)
                self.end_headers()

            def log_message(self, format: str, *arguments: object) -> None:
                """Suppress the access log."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self._server.server_address[1]}"

    @property
    def posted(self) -> list[Posted]:
        with self._lock:
            return list(self._posted)

    def missing(self, subscriptions: list[str], contents: list[Any]) -> list[tuple[str, Any]]:
        """Return each of *contents* that did not come to one of *subscriptions*."""
        there = {(posted.subscription, posted.content) for posted in self.posted}
        return [(name, content) for name in subscriptions for content in contents if (name, content) not in there]

    def under_two_ids(self) -> list[tuple[str, Any]]:
        """Return the events that came to one subscription under more than one webhook-id."""
        ids = Counter((p.subscription, p.content) for p in {attrs.evolve(p, at_s=0.0) for p in self.posted})
        return [what for what, count in ids.items() if count > 1]

    def twice(self) -> list[tuple[str, str]]:
        """Return the ids that came to one subscription more than once."""
        return [what for what, times in Counter((p.subscription, p.id) for p in self.posted).items() if times > 1]

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *error: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _record(self, posted: Posted) -> None:
        with self._lock:
            self._posted.append(posted)
