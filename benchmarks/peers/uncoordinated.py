"""The no-coordination baseline, which measures the cost of the connections alone."""

import asyncio
import math
from collections.abc import Collection

__all__ = ["Uncoordinated"]


class Uncoordinated:
    def __init__(self, nodes: Collection[str]) -> None:
        self.nodes = frozenset(nodes)
        self.valid_until = math.inf
        self.changed = asyncio.Event()

    async def join(self) -> None:
        pass

    async def rejoin(self) -> None:
        pass

    async def claim(self, resources: Collection[str]) -> list[str]:
        return list(resources)

    async def release(self, resources: Collection[str]) -> None:
        pass

    async def deregister(self) -> None:
        pass

    async def close(self) -> None:
        pass
