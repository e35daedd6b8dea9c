"""Agents whose handlers connect to a scripted provider, which records each attempt."""

import asyncio
import functools
from collections import defaultdict
from itertools import pairwise

from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.core.commands.resources import EndQuarantine
from pydrm.errors import Temporary
from tests.agent.agent_cluster import Actor, AgentCluster, run_scenario, until

API = "api.example.com"


def in_virtual_time(test):
    @functools.wraps(test)
    def run(**arguments):
        run_scenario(functools.partial(test, **arguments))

    return run


def responding(status, **fields):
    """Return a script that fails as a built-in kind does after an HTTP error."""
    return raising(lambda: FailedAttempt("", status, reached=True, **fields).attach(Temporary(f"HTTP {status}")))


def raising(new_error, *, open_s=0.0, messages=0):
    """Return a script that raises an error, at once or after it has been open for *open_s* seconds."""

    async def script(hold):
        if open_s:
            hold.ready()
            hold.note_message(messages)
            await asyncio.sleep(open_s)
        raise new_error()

    return script


async def working(hold):
    hold.ready()
    await asyncio.Event().wait()


class Provider(AgentCluster):
    """
    Attributes:
        script, scripts: What an attempt does, by default and for some resources.
        attempts: The time and the node of each attempt, by resource.
    """

    def __init__(self, script, nodes="a", host=API, **settings):
        super().__init__()
        self.script, self.scripts, self.attempts = script, {}, defaultdict(list)
        actor = Actor()
        actor.script, actor.held_back_as = self._attempt, lambda resource: resource.get("host", host)
        for name in nodes:
            self.add_node(name, actor, **settings)
        self._leader = self.lead(0.1)

    def waits(self, id):
        return [later - earlier for (earlier, _), (later, _) in pairwise(self.attempts[id])]

    def nodes_of(self, id):
        return "".join(node for _, node in self.attempts[id])

    async def repair(self, id):
        """Let one resource succeed now, and forget all earlier attempts."""
        self.scripts[id] = working
        self.attempts.clear()
        if id in self.state.quarantined:
            self.do(EndQuarantine(id, self.state.quarantined[id]))
        else:
            self.handle(id).reconnect()
        await until(lambda: self.is_open(id))

    def handle(self, id):
        return self.nodes[self.claim(id).node].agent.handle(id, self.claim(id).token)

    async def _attempt(self, hold):
        self.attempts[hold.resource.id].append((asyncio.get_running_loop().time(), hold.node))
        await asyncio.sleep(0.01)
        await self.scripts.get(hold.resource.id, self.script)(hold)
