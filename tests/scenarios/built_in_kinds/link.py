"""One resource between its `Server` and its `App`: the faults that it meets, and what must be true afterwards."""

import asyncio
import contextlib

from pydrm import DrmError, Reconnect, Resource, Temporary
from tests.scenarios.built_in_kinds.app import App
from tests.scenarios.built_in_kinds.outbox import Outbox
from tests.scenarios.built_in_kinds.server import Server
from tests.scenarios.built_in_kinds.trace import Trace
from tests.scenarios.failure_rules.third_party import SIGNING_KEY

# Two quarantines, and a little more.
RECOVERY_S = 130

_ERRORS = [OSError, Temporary, Reconnect]


class Link:
    """
    Args:
        force_closes: Whether the faults include a force-close, which may cancel calls and repeat messages.
        batches: Whether its `on_message` callback, if it has one, takes batches.

    Attributes:
        delivered: How often each number has reached its destination.
    """

    def __init__(self, id, kind, seed, force_closes, batches=False):
        self.id, self.kind = id, kind
        self.batches = batches
        self.trace = Trace(f"{seed} {id}")
        self.server, self.app = Server(kind, self.trace), App(self.trace, may_be_cancelled=force_closes)
        self.outbox = Outbox()
        self.delivered = self.server.received if kind == "webhook" else self.app.handled
        self._choose = self.trace.random.choice
        self.has_replay, self._may_repeat = kind != "redis_pubsub", False
        self._actions = [self.drop, self.reject, self.fail_hook, self.fail_callback]
        self._actions += [self.move, self.pause, self.change, self.send]
        self._actions += [self.add_messages, self.reconnect, self.release] * 2
        self._actions += [self.force_close] * 2 * force_closes

    async def start(self, cluster, nodes):
        """Start the server, and add the resource with random options."""
        self._nodes, self._clock = nodes, cluster.clock
        self.fields = self._fields(await self.server.start(cluster))
        await self.change()

    def _fields(self, address):
        callback, hook = self._choose(["async", "def"]), self._choose(["async", "def"])
        messages = {"decode": "json", "on_message": f"batch {callback}" if self.batches else callback}
        redis = {"url": f"redis://{address}", "password": "secret", **messages}
        requests = {"url": f"http://{address}/", "on_request": hook}
        connection = {
            "on_connect": self._choose([hook, hook, "yield"]),
            "when_full": self._choose(["wait", "disconnect"]),
            **messages,
        }
        match self.kind:
            case "websocket":
                position = {"checkpoint_field": "n", "checkpoint_start": "0"}
                return {"url": f"ws://{address}/?after={{checkpoint}}", **position, **connection}
            case "http_stream":
                return {"url": f"http://{address}/", **connection}
            case "http_poll":
                callbacks = {"decode": "json", "on_change": callback, "next_request": "next"}
                return {"interval": self._choose([2, 6]), **callbacks, **requests}
            case "webhook":
                retries = {"retry_schedule": [1] * 20 + [5] * 80, "ordered": self._choose([True, False])}
                return {"topics": self.id, "secret": SIGNING_KEY, "allow": ["127.0.0.1/32"], **retries, **requests}
            case "redis_stream":
                return {"streams": "c", "start": "0", **redis}
            case "redis_pubsub":
                return {"channels": "c", **redis}

    async def play(self, rounds):
        """In each round, run a burst of actions, and check that the resource recovers."""
        for _ in range(rounds):
            for _ in range(self.trace.random.randint(2, 8)):
                await self.trace.random_moment()
                action = self._choose(self._actions)
                self.trace.note(f"-- {action.__name__}")
                with contextlib.suppress(DrmError):
                    await action()
            await self.check_recovery()
            if self.trace.violations:
                return

    async def play_lasting(self, rounds):
        """In each round, let a fault last for minutes, and check that the resource recovers by itself."""
        faults = ["server", "partial", *["hook"] * ("redis" not in self.kind), *["callback"] * (self.kind != "webhook")]
        await self.check_recovery()
        for fault in self.trace.random.sample(faults, rounds):
            self.trace.note(f"-- lasting: {fault}")
            await (self._fail_partly() if fault == "partial" else self._fail_entirely(fault))
            self.server.error_rate, self.app.broken = 0.0, None
            await self.check_recovery()

    async def _fail_entirely(self, where):
        """The row must date the failure as the failing side's record does, and name that side, also after a move."""
        side, origin = (self.server, "third_party") if where == "server" else (self.app, "app")
        side.errors_at.clear()
        self.app.broken = where
        self.server.error_rate, self.server.error_status = float(where == "server"), self._choose([401, 500, 503])
        await self.reconnect()
        if self.kind == "redis_pubsub" and where == "server":
            await self.drop()  # its shared connection outlasts a reconnect
        await asyncio.sleep(1)
        await self.add_messages()
        await asyncio.sleep(15)
        done, since = self.delivered.total(), self.row["failing_since"]
        if not side.errors_at:
            self.trace.violate(f"has not tried, and shows {self.row}")
            return
        age_s = asyncio.get_running_loop().time() - side.errors_at[0]
        if since is None or abs(self._clock.wall() - since - age_s) > 3:
            self.trace.violate(f"has failed for {age_s:.0f} s, but shows {self.row}")
        for _ in range(24):
            await asyncio.sleep(5)
            if self.trace.random.random() < 0.1:
                with contextlib.suppress(DrmError):
                    await self._choose([self.move, self.reconnect])()
            if (self.row["failing_since"], self.row["origin"], self.delivered.total()) != (since, origin, done):
                self.trace.violate(f"still fails in the {where}, but shows {self.row}")
                return

    async def _fail_partly(self):
        """A few errors must neither hold up the messages nor add up to a long failure."""
        self.server.error_rate, self.server.error_status = 0.05, self._choose([500, 502, 503])
        for second in range(1, 100):
            await self.add_messages()
            if second % 10 == 0 and self.kind != "webhook":
                await self.drop()
            await asyncio.sleep(1)
            since = self.row["failing_since"]
            if since and self._clock.wall() - since > 45:
                self.trace.violate(f"mostly works, but shows {self.row}")
                return
        if max(self.delivered) < self.server.newest - 90:
            self.trace.violate(f"has only reached message {max(self.delivered)} of {self.server.newest}")

    # --- the checks --------------------------------------------------------------------------------------------------

    @property
    def row(self):
        return self._nodes[-1].resource(self.id)

    async def check_recovery(self):
        await self.add_messages()
        for _ in range(RECOVERY_S):
            await asyncio.sleep(1)
            if not (problem := self._problem()):
                self._check_repeats()
                return
        self.trace.violate(problem)

    def _problem(self):
        """Return why the resource has not recovered yet, or None."""
        row = self.row
        if not self.delivered[self.server.newest]:
            return f"receives nothing, and is {row['state']}"
        if self.kind in ("websocket", "http_stream", "http_poll") and self.server.credentials != self.app.credentials:
            return "keeps old credentials"
        if row["state"] != "open" or row["origin"] or row["detail"]:
            return f"works, but shows {row['state']} {row['origin']} {row['detail']!r}"
        lost = [number for number in range(1, self.server.newest) if not self.delivered[number]]
        return f"lost the messages {lost}" if lost and self.has_replay else None

    def _check_repeats(self):
        repeated = [number for number, count in self.delivered.items() if count > 1]
        if repeated and not self._may_repeat and self.kind != "redis_pubsub":
            self.trace.violate(f"repeated the messages {repeated} without a crash")
        for number in repeated:
            self.delivered[number] = 1
        self._may_repeat = False

    def check_events(self, warnings):
        for problem in self.outbox.problems(self._nodes[-1], {self.id: self.server}, warnings):
            self.trace.violate(problem)

    def check_removal(self):
        if self.server.connections or any(self.id in task.get_name() for task in asyncio.all_tasks()):
            self.trace.violate("left a connection or a task")

    # --- the actions -------------------------------------------------------------------------------------------------

    @property
    def _any_node(self):
        return self._choose(self._nodes)

    async def add_messages(self):
        for _ in range(self.trace.random.randint(1, 3)):
            self.server.add_message()
            if self.kind == "webhook":
                await self.outbox.publish(self._any_node, self.id, self.server.newest, [self.id])

    async def drop(self):
        self._may_repeat |= self.kind == "webhook"
        for transport in self.server.connections:
            transport.abort()

    async def reject(self):
        self.server.next_status = self._choose([401, 429, 500])

    async def fail_hook(self):
        self.app.next_errors["hook"] = self._choose(_ERRORS)

    async def fail_callback(self):
        self.app.next_errors["callback"] = self._choose(_ERRORS)
        await self.add_messages()

    async def move(self):
        await self._any_node.move(self.id, self._choose("ab"))

    async def pause(self):
        drm = self._any_node
        await drm.pause(self.id)
        await drm.resume(self.id)

    async def change(self):
        await self._any_node.add(Resource(self.id, kind=self.kind, version=len(self.trace.lines), **self.fields))

    async def send(self):
        await self._any_node.send(self.id, "x", timeout=1)

    # These bypass the Raft log, which would only let them take effect at a tick of the engine.

    async def reconnect(self):
        self.app.credentials += 1
        for _, handle in self._handles():
            handle.reconnect()

    async def release(self):
        for agent, handle in self._handles():
            agent._end(handle)

    async def force_close(self):
        self._may_repeat = True
        for _, handle in self._handles():
            handle.force_close()

    def _handles(self):
        agents = [drm._node.agent for drm in self._nodes]
        return [(agent, handle) for agent in agents for handle in agent._handles.get((self.id, 0), ())]
