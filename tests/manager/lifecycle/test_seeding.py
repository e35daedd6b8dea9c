"""Adding the configured resources while the node starts and stops."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from pydrm import Unavailable
from pydrm.config.config import Config
from pydrm.core.commands.request import Command
from pydrm.core.state.state import State
from pydrm.manager.lifecycle.seeding import add_configured
from tests.agent.agent_cluster import LoopClock, run_scenario


class Leaving:
    """A node whose engine has stopped, and which ends once the loop runs its other tasks."""

    def __init__(self) -> None:
        self.engine = SimpleNamespace(state=State())
        self.first_token = SimpleNamespace(is_pending=False)
        self.tries = 0
        self._ended = asyncio.create_task(asyncio.sleep(0))

    async def propose(self, command: Command, timeout: float) -> None:
        self.tries += 1
        assert self.tries < 10, "the node cannot end, because the loop is busy with requests"
        raise Unavailable("this node does not run")

    def running(self) -> Any:
        if self._ended.done():
            raise Unavailable("this node does not run")
        return self


def test_node_can_stop_while_adding_configured_resources() -> None:
    """The engine stops first, and then refuses each request at once."""

    async def scenario() -> None:
        node: Any = Leaving()
        config = Config.load(cluster="orders", node="a", budgets={"api": {"connections": 2}})

        with pytest.raises(Unavailable):
            await add_configured(config, node, node.running, builder=node, proposer=node, clock=LoopClock())

    run_scenario(scenario)
