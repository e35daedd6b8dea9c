"""
`Reconnects`: has the holder of a resource open another connection, from any node. See `drm.reconnect`.

Calls for one resource that are under way at the same time are one order, so the connection is replaced once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from pydrm.agent.agent import Agent
from pydrm.agent.relay.messages import Order, OrderAnswer
from pydrm.core.state.records.assignments import Condition, Holder
from pydrm.core.state.state import State
from pydrm.errors import ClusterRefused, Unavailable


class Reconnects:
    """
    Use it on the app's loop only.

    Args:
        state: Returns the state as this node knows it.
        ask: Gives an order to a holder and returns its answer.
    """

    def __init__(self, state: Callable[[], State], ask: Callable[[Holder, Order], Awaitable[OrderAnswer]]) -> None:
        self._state = state
        self._ask = ask
        self._under_way: dict[str, asyncio.Task[None]] = {}

    async def request(self, resource: str, reason: str, *, timeout: float) -> None:
        """See `ResourceManager.reconnect`."""
        order = self._under_way.get(resource)
        if order is None:
            order = asyncio.create_task(self._order(resource, reason, timeout), name=f"pydrm reconnect {resource}")
            self._under_way[resource] = order
            order.add_done_callback(lambda _: self._under_way.pop(resource))
        # The others still wait for it if this call is cancelled.
        await asyncio.shield(order)

    async def _order(self, resource: str, reason: str, timeout: float) -> None:
        assignment = self._state().assignments.get((resource, 0))
        if assignment is None:
            raise ClusterRefused(f"there is no resource {resource!r}", reason="not-found")
        holder = assignment.holder
        if holder is None:
            raise ClusterRefused(f"no node holds resource {resource!r} now", reason="not-held")
        answer = await self._ask(holder, Order(resource, 0, True, reason.encode(), timeout, holder.token))
        match answer.outcome:
            case "delivered":
                return
            case "unknown":
                raise Unavailable(f"{answer.detail}; it is unknown whether resource {resource!r} is connected anew")
            case "not-held":
                raise ClusterRefused(
                    f"{holder.node} cannot open another connection for resource {resource!r}: it stops, or its pydrm "
                    "is too old. Pause the resource and resume it instead",
                    reason="unsupported",
                )
        raise ClusterRefused(f"resource {resource!r} on {holder.node}: {answer.detail}", reason=answer.outcome)


def reconnect(agent: Agent, order: Order) -> OrderAnswer:
    """Replace the connection that *order* names, if this node has it open; return the answer."""
    handle = agent.handle(order.resource, order.reconnects)
    hold = handle.hold if handle is not None else None
    if handle is None or hold is None or handle.condition not in (Condition.OPEN, Condition.FAILED):
        # There is no connection now, or another holder has one of its own: the next one is another one.
        return OrderAnswer("delivered")
    if handle.condition is Condition.FAILED:
        return OrderAnswer("not-open", f"it is failed: {handle.detail}")
    if not hold.reconnects:
        return OrderAnswer("no-reconnect", f"kind {hold.resource.kind!r} has no connection that can be replaced")
    hold.reconnect(order.content.decode(errors="replace"))
    return OrderAnswer("delivered")
