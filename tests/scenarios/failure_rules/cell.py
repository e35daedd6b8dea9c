"""
One cell of the matrix: a cluster in virtual time, the resource "r1", its server, and the app's code at one site.

The resource starts on node a, and only there does the code misbehave. Node a also holds a healthy neighbour.
"""

import asyncio
import contextlib
import logging
import threading

import attrs

from pydrm import DrmError, Permanent, Resource, ResourceManager, log_context
from pydrm.testing.ports import Ports
from tests.scenarios.failure_rules.sites import MESSAGE
from tests.scenarios.failure_rules.third_party import ThirdParty
from tests.support.virtual_time import VirtualHost, VirtualTime

CLOSE_S, DRAIN_S = 5, 8
STEP_S = 0.25
PASSWORD = "first-password"


@attrs.define
class Call:
    node: str
    began: float
    ended: float | None = None
    is_cancelled: bool = False


class Cell(logging.Handler):
    """
    Attributes:
        error: Makes the exception that the code raises, if set.
        report: Called with the last argument of the code when it starts, if set.
        blocks: How many more calls wait for `finish_at`.
        calls: The calls of the app's code, or the requests if the site is the server.
        holds, releases: The time and node of each `on_assigned` and `on_released`.
        problems: Violations of rules that hold in every cell.
    """

    def __init__(self, site, form, directory):
        super().__init__(logging.WARNING)
        self.site, self.form = site, form
        self.error, self.blocks, self.finish_at = None, 0, float("inf")
        self.report = None
        self.calls, self.later_messages, self.holds, self.releases = [], [], [], []
        self.neighbour_runs, self.records, self.problems = [], [], []
        self.server = ThirdParty(site.kind, PASSWORD)
        self.secret_file = directory / "password"
        self.nodes, self.occupies_thread_s = {}, 0
        self.has_exited = self._wants_reconnect = False

    # --- running -----------------------------------------------------------------------------------------------------

    def run(self, experiment):
        """Return the result of the coroutine function *experiment*."""
        with VirtualTime() as self.clock, Ports() as self._ports, contextlib.ExitStack() as stack:
            logging.getLogger().addHandler(self)
            stack.callback(logging.getLogger().removeHandler, self)
            stack.callback(self.clock.cancel_tasks)
            task = self.clock.loop.create_task(self._run(experiment))
            while not task.done():
                try:
                    self.clock.loop.run_until_complete(task)
                except SystemExit:
                    self.has_exited = True
                    self.error = None
            return task.result()

    async def _run(self, experiment):
        try:
            async with asyncio.timeout(200):
                result = await experiment(self)
            if not self.has_exited:
                self._check_nodes()
            return result
        finally:
            self.error, self.finish_at = None, 0.0
            await asyncio.gather(*(drm.stop() for drm in self.nodes.values()))
            with contextlib.suppress(AttributeError):  # a custom kind has no server
                self.server.close()

    async def start(self, *, is_alone=True, interval=2, timeout=None, **settings):
        """Start the cluster and add the resources. Node b triples the cost. Polls and sources get *interval*."""
        settings |= {"cluster": "matrix", "lease_ttl": 30, "close_timeout": CLOSE_S, "drain_timeout": DRAIN_S}
        settings |= {"even_after": 3600}
        addresses = {name: f"127.0.0.1:{self._ports.reserve()}" for name in "ab"}
        for name in "a" if is_alone else "ba":
            role = "worker" if name == "a" else "voter"
            place = {} if is_alone else {"bind": addresses[name], "peers": {"b": addresses["b"]}, "role": role}
            host = VirtualHost(self.clock, name)
            drm = self.nodes[name] = ResourceManager(node=name, host=host, **place, **settings)
            fields = self._register(drm, name)
            await drm.start()
        self.drm = self.nodes["a" if is_alone else "b"]
        resources = Resource("neighbour", kind="neighbour"), await self._resource(fields, interval, timeout)
        if not is_alone:
            # After a first rebalancing, an uncordon postpones the next one. So nothing moves without a reason.
            await self.drm.balance()
            await self.drm.cordon("b")
        if self.occupies_thread_s:
            await self.drm.add(
                Resource("slow", kind="http_poll", url="http://127.0.0.1:1", interval=60, on_request="occupy_thread")
            )
            await asyncio.sleep(1)
        await self.drm.add(*resources)
        if not is_alone:
            await self.drm.uncordon("b")
        if self.site.kind == "webhook":
            await self.drm.publish("orders", 1)

    async def _resource(self, fields, interval, timeout):
        kind = self.site.kind
        if kind == "http_poll" or kind.startswith("source"):
            fields |= {"interval" if kind == "http_poll" else "poll": interval}
        if timeout:
            fields |= {"timeout" if kind in ("http_poll", "webhook") else "open_timeout": timeout}
        if kind not in ("custom", "source.plugin"):
            self.secret_file.write_text(PASSWORD)
            secret = f"{{file:{self.secret_file}}}"
            fields |= await self.server.start()
            fields |= {"password": secret} if kind.startswith("redis") else {"headers": {"Authorization": secret}}
        if self.site.name == "server":
            self.server.before_response = self._respond
        return Resource("r1", kind=kind, **fields)

    def _register(self, drm, node):
        @drm.on_request
        def occupy_thread(request):
            threading.Event().wait(self.occupies_thread_s)
            raise Permanent("done")

        @drm.handler("neighbour", guarded=True)
        async def neighbour(hold):
            self.neighbour_runs.append((self.clock.now(), node))
            hold.ready()
            await asyncio.Event().wait()

        def note(times):
            async def hook(hold):
                if hold.resource.id == "r1":
                    times.append((self.clock.now(), node))

            return hook

        drm.on_assigned(note(self.holds))
        fields = self.site.register(drm, self._code(node), self)
        drm.on_released(note(self.releases))  # last, which shows whether a failing hook makes it be skipped
        return fields

    def _check_nodes(self):
        for name, drm in self.nodes.items():
            if drm._host.exit_codes or (drm._node is not None and drm._node.failure is not None):
                self.problems.append(f"node {name} has failed")
        if [node for _, node in self.neighbour_runs].count("a") != 1:
            self.problems.append("the neighbour was restarted")

    def emit(self, record):
        self.records.append(record)

    # --- the app's code ----------------------------------------------------------------------------------------------

    def _code(self, node):
        """Return a function in this cell's form, which fits any site."""

        async def coroutine(*arguments):
            with self._call(node, arguments) as blocks:
                try:
                    while blocks():
                        await asyncio.sleep(STEP_S)
                except asyncio.CancelledError:
                    await asyncio.sleep(0.05)  # cleaning up takes time, too
                    raise

        async def generator(*arguments):
            await coroutine(*arguments)
            yield

        def plain(*arguments):
            with self._call(node, arguments) as blocks:
                while blocks():
                    threading.Event().wait(STEP_S)

        return {"async": coroutine, "yield": generator}.get(self.form, plain)

    @contextlib.contextmanager
    def _call(self, node, arguments):
        """Record a call. Yield a function that raises `error`, or tells whether the call must still block."""
        last = arguments[-1] if arguments else None
        if self.site.name in ("on_assigned", "on_released") and last.resource.id != "r1":
            yield bool
        elif self.site.when == MESSAGE and last.data not in (1, {"n": 1}):
            self.later_messages.append(last.data)
            yield bool
        else:
            if self.site.name != "server" and log_context().get("resource") != "r1":
                self.problems.append(f"the log context is {log_context()}")
            self.calls.append(call := Call(node, self.clock.now()))
            if self.report is not None:
                self.report(last)
            blocks, self.blocks = self.blocks > 0 and node == "a", self.blocks - 1

            def act():
                if self.error is not None and node == "a":
                    raise self.error()
                if blocks and self.clock.now() < self.finish_at:
                    return True
                self._wants_reconnect = self.site.name == "on_reconnect"
                return False

            try:
                yield act
            except asyncio.CancelledError:
                call.is_cancelled = True
                raise
            finally:
                call.ended = self.clock.now()

    async def _respond(self, has_left):
        with self._call(self.holds[-1][1], ()) as blocks:
            call = self.calls[-1]
            while blocks() and not has_left():
                await asyncio.sleep(0.01)
            call.is_cancelled = has_left()

    def record_request(self):
        """Count a run of a custom handler or a fetch, as a server would."""
        self.server.requests.append(self.clock.now())

    def is_asked_to_reconnect(self):
        is_asked, self._wants_reconnect = self._wants_reconnect, False
        return is_asked

    # --- observing ---------------------------------------------------------------------------------------------------

    @property
    def row(self):
        return next(row for row in self.drm.resources() if row["id"] == "r1")

    @property
    def attempts(self):
        """How many connections, requests and runs there have been."""
        return len(self.calls if self.site.name in ("fetch_resources", "open") else self.server.requests)

    @property
    def logged(self):
        """The warnings and errors about the resource, with their tracebacks."""
        records = [record for record in self.records if getattr(record, "resource", None) == "r1"]
        return "\n".join(map(logging.Formatter().format, records))

    async def until(self, condition, seconds):
        """Return whether *condition* becomes true within *seconds*."""
        deadline = self.clock.now() + seconds
        while not condition() and self.clock.now() < deadline:
            await asyncio.sleep(STEP_S)
        return bool(condition())

    async def request(self, call):
        """Return what the caller of a manager's method is told."""
        try:
            await call
        except SystemExit:  # on the holder, it passes through the caller
            self.has_exited, self.error = True, None
        except DrmError as error:
            return "refused" if hasattr(error, "reason") else "unknown"
        return "accepted"
