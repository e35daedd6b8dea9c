"""
Warns if an `on_connect` hook replaces a `url` or `subscribe` that has `{checkpoint}`, so that nothing resumes.

A search for the position would report correct hooks, which may encode it or read it from a database. But if two
connections at different positions make exactly the same request, that request cannot contain the position. A hook that
reads `last_checkpoint` is never reported, because it may round the position, or pass it in another request.
"""

from __future__ import annotations

import asyncio
from weakref import WeakKeyDictionary

from pydrm.agent.handles.hold import Hold, log_fields
from pydrm.core.state.records.resource import Json
from pydrm.handlers.fields.checkpoint import checkpoint_text
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.handlers.websocket.connect_hook")

# A hook may take turns between several endpoints.
_REQUESTS_MAX = 8

# For each hold, the position of its latest requests. Both are hashed, because they may contain secrets.
_positions: WeakKeyDictionary[Hold, dict[int, int]] = WeakKeyDictionary()
# The nodes and hooks that have been reported.
_warned: WeakKeyDictionary[asyncio.AbstractEventLoop, set[tuple[str, str]]] = WeakKeyDictionary()


def check_position_is_used(hold: Hold, hook: str, position: Json | bytes, request: object) -> None:
    """
    Record the *request* that *hook* has made of a definition that was rendered with the checkpoint *position*.

    Call this only if the hook cannot send anything else on that connection. It warns once per node and hook.
    """
    resource = hold.resource
    fields = [name for name in ("url", "subscribe") if "{checkpoint}" in str(resource.get(name))]
    # A field named `checkpoint` is an ordinary template value.
    if not fields or hold._is_checkpoint_read or hold._position is not None or "checkpoint" in resource.fields:
        return
    positions = _positions.setdefault(hold, {})
    key, current = hash(repr(request)), hash(checkpoint_text(resource, position))
    earlier = positions.pop(key, current)
    positions[key] = current
    if len(positions) > _REQUESTS_MAX:
        del positions[next(iter(positions))]
    if earlier != current:
        _warn(hold, hook, fields)


def _warn(hold: Hold, hook: str, fields: list[str]) -> None:
    warned = _warned.setdefault(asyncio.get_running_loop(), set())
    if (hold.node, hook) not in warned:
        warned.add((hold.node, hook))
        logger.warning(
            "%s replaces the {checkpoint} in %s, so the feed doesn't resume, and misses messages at each reconnect; "
            "edit the value instead of replacing it, or add connect.hold.last_checkpoint",
            hook,
            " and ".join(fields),
            extra=event("checkpoint.unused", log_fields(hold)),
        )
