"""What the fakes have in common."""

import asyncio
import contextlib
import re

from aiohttp import web


class Account:
    """
    A vendor's record of one bot.

    Attributes:
        sent: The number of the last message.
        acknowledged: The messages that a client has acknowledged.
        connections: The node of each open websocket or waiting poll.
        replies: The texts that the bot has sent.
        responses: The payloads of its acknowledgements.
    """

    def __init__(self, vendor, name):
        self.vendor = vendor
        self.name = name
        self.sent = 0
        self.acknowledged = set()
        self.connections = {}
        self.replies = []
        self.responses = []
        self.is_revoked = False

    def stored(self):
        return {int(number) for name, number in map(str.split, self.vendor.read_stored()) if name == self.name}

    def consumers(self):
        return list(self.connections.values())

    def unacknowledged(self):
        return sorted(set(range(1, self.sent + 1)) - self.acknowledged)

    def acknowledge(self, *numbers):
        if early := set(numbers) - self.acknowledged - self.stored():
            self.vendor.faults.append(f"{self.name}: {sorted(early)} acknowledged but not stored")
        self.acknowledged.update(numbers)

    @contextlib.contextmanager
    def connected(self, connection, token):
        node = token.rpartition("-")[2]
        if self.connections:
            self.vendor.faults.append(f"{self.name}: {node} consumed beside {self.consumers()}")
        self.connections[connection] = node
        try:
            yield
        finally:
            self.connections.pop(connection, None)


class Vendor:
    """
    A server with the accounts *names*. Subclasses have `serving`, `send`, `revoke`, `fail`, `go_silent` and `recover`.

    Attributes:
        read_stored: Returns the texts in the app's database.
        faults: Each second consumer, early acknowledgement and breach of the protocol.
    """

    has_acknowledgements = True

    def __init__(self, names, read_stored):
        self.accounts = {name: Account(self, name) for name in names}
        self.read_stored = read_stored
        self.faults = []
        self.url = ""

    def url_for(self, name):
        return self.url


class Fake(Vendor):
    """
    Attributes:
        requests: The path of each request.
        rejections: How many requests got the status of `fail`.
    """

    def __init__(self, names, read_stored):
        super().__init__(names, read_stored)
        self.requests = []
        self.rejections = 0
        self._failure = None
        self._failing_path = ""
        self._is_silent = False
        self._transports = {}

    @contextlib.asynccontextmanager
    async def serving(self):
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._handle)
        runner = web.AppRunner(app, handler_cancellation=True, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        self.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        try:
            yield
        finally:
            await runner.cleanup()

    async def revoke(self, account):
        account.is_revoked = True
        await self.interrupt(account)

    async def fail(self, status, *, delay=0, path=""):
        """Interrupt all connections, and reject the requests whose path ends in *path*. Status None disconnects."""
        self._failure = (status, delay)
        self._failing_path = path
        for account in self.accounts.values():
            await self.interrupt(account)

    def drop_websockets(self):
        for transport in self._transports.values():
            transport.abort()

    async def go_silent(self):
        """Never respond again on the open connections, or to the requests that arrive before `recover`."""
        self._is_silent = True
        for transport in self._transports.values():
            transport.pause_reading()
        for account in self.accounts.values():
            account.connections.clear()

    async def recover(self):
        self._failure = None
        self._is_silent = False
        for account in self.accounts.values():
            account.is_revoked = False

    async def push(self, account, data):
        for socket in list(account.connections):
            with contextlib.suppress(ConnectionError):
                await socket.send_json(data)

    async def _handle(self, request):
        self.requests.append(request.path)
        if self._is_silent:
            await asyncio.Future()
        if self._is_failing(request):
            return self._reject(request)
        return await self._respond(request)

    def _is_failing(self, request):
        return self._failure and request.path.endswith(self._failing_path)

    def _reject(self, request):
        self.rejections += 1
        status, delay = self._failure
        if status is None:
            request.transport.abort()
            return web.Response()
        if status == 502:  # from the vendor's proxy
            return web.Response(status=502, text="<html>502 Bad Gateway</html>", content_type="text/html")
        response = self._error(status, delay)
        if delay:
            response.headers["Retry-After"] = str(delay)
        return response

    def _authenticate(self, token):
        """Return the account of *token*, or None if that is wrong or revoked."""
        account = self.accounts.get(re.split("[-: ]", token)[-2])
        return None if account is None or account.is_revoked else account

    async def _accept(self, request):
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        self._transports[socket] = request.transport
        return socket
