"""A `Limiter` with a clock that the test sets."""

from typing import Any

from pydrm.agent.budgets.limiter import Limiter
from pydrm.agent.budgets.shares import Shares
from tests.agent.agent_cluster import local_node
from tests.core.build import Cluster, current_cluster

API = "api.example.com"


class Clock:
    def __init__(self) -> None:
        self.time = 1000.0

    def now(self) -> float:
        return self.time

    def wall(self) -> float:
        return self.time

    async def sleep(self, seconds: float) -> None:
        self.time += seconds


def limiter(clock: Clock, machine: Cluster | None = None, seed: int = 7, **options: Any) -> Limiter:
    return Limiter(
        local_node(machine or current_cluster("a"), clock, seed),
        Shares("a"),
        on_wait=lambda token: False,
        on_resume=lambda token: None,
        **options,
    )
