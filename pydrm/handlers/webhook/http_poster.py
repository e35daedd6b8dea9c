"""
`HttpPoster`: sends webhooks over HTTP; imported when the first webhook is held.

URLs may come from the application's customers, so each address is checked before connecting (see `address_guard`).
Connections are only shared by subscriptions with the same allowed networks, proxy and CAs. Response bodies are ignored.
"""

from __future__ import annotations

from pydrm.agent.handles.hold import Hold
from pydrm.errors import Fenced
from pydrm.handlers.fields.route import Route
from pydrm.handlers.http.client import HttpClient
from pydrm.handlers.http.response import RequestFailed
from pydrm.handlers.webhook.address_guard import Network, address_problem, network_of
from pydrm.handlers.webhook.poster import NotSent, OutcomeUnknown, Post, Reply

RESPONSE_BYTES_MAX = 64 * 1024
KEEPALIVE_S = 10.0

# If these networks are allowed, the check is skipped, so a proxy can reach names that this node cannot resolve.
_ANYWHERE = {network_of("0.0.0.0/0"), network_of("::/0")}


class HttpPoster:
    """Sends webhook requests over HTTP. Use it on a single event loop until it is closed."""

    def __init__(self) -> None:
        self._clients: dict[tuple[tuple[Network, ...], bool, Route], HttpClient] = {}

    async def post(self, hold: Hold, post: Post) -> Reply:
        try:
            response = await self._client(post).send(
                hold,
                "POST",
                post.url,
                post.headers,
                post.body,
                timeout_s=post.timeout_s,
                bytes_max=RESPONSE_BYTES_MAX,
                status_only=True,
            )
        except Fenced as error:
            raise NotSent(str(error)) from error
        except RequestFailed as error:
            if error.sent:
                raise OutcomeUnknown(str(error)) from error
            failure = NotSent(str(error))
            if error.by_proxy is not None:
                failure.by_proxy = Reply(error.by_proxy.status, error.by_proxy.headers)
            raise failure from error
        return Reply(response.status, response.headers)

    async def close(self) -> None:
        clients, self._clients = self._clients, {}
        for client in clients.values():
            await client.close()

    def _client(self, post: Post) -> HttpClient:
        key = (post.allowed, post.fresh, post.route)
        client = self._clients.get(key)
        if client is None:

            def check(address: str) -> str:
                problem = address_problem(address, post.allowed)
                return f"{problem}; see allow" if problem else ""

            keepalive_s = None if post.fresh else KEEPALIVE_S
            checks = None if _ANYWHERE.issubset(post.allowed) else check
            client = HttpClient(route=post.route, check=checks, keepalive_s=keepalive_s, decompress=False)
            self._clients[key] = client
        return client
