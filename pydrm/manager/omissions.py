"""
Warns about two omissions that make a first program do nothing, without an error: `on_message` and `drm.run()`.

Both can be deliberate, as in a websocket that only sends, or a script that only adds resources. So there is a warning
only if the app has registered a callback that the omission keeps from ever being called.
"""

import asyncio
from collections.abc import Iterable, Sequence

from pydrm.core.state.records.resource import Resource
from pydrm.core.state.state import State
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

# The field in which a resource of each kind usually names its callback.
_CALLBACK_FIELDS = {
    "websocket": "on_message",
    "http_stream": "on_message",
    "redis_stream": "on_message",
    "redis_pubsub": "on_message",
    "http_poll": "on_change",
}

# An `on_connect` hook can read messages itself.
_READING_FIELDS = ("on_message", "on_change", "on_response", "next_request", "on_connect")

# The time for a starting app to add its other resources, which may use the callback.
_WARNING_DELAY_S = 3.0


class Omissions:
    """
    Watches the calls of one manager.

    Args:
        callbacks: The names of the registered callbacks, including those that are registered later.
        has_data_dir: Whether the node keeps its resources when it stops.
    """

    def __init__(self, callbacks: Iterable[str], *, has_data_dir: bool) -> None:
        self._callbacks = callbacks
        self._has_data_dir = has_data_dir
        self._has_added = False
        self._has_just_added = False
        self._pending_warning: asyncio.TimerHandle | None = None

    def added(self, resources: Sequence[Resource], state: State) -> None:
        """Record that `add` is about to return. If nothing in the cluster can call a callback, warn soon."""
        callback = next(iter(self._callbacks), None)
        if callback is None:
            return
        loop = asyncio.get_running_loop()
        resources_outlive_node = self._has_data_dir or len(state.nodes) > 1
        if not resources_outlive_node:
            self._has_just_added = True
            loop.call_soon(self._app_continues)
        are_only_resources = not self._has_added and len(state.records) == len(resources)
        self._has_added = True
        if not all(map(_drops_messages, resources)):
            self.cancel_warning()
        elif are_only_resources:
            self._pending_warning = loop.call_later(_WARNING_DELAY_S, _warn_of_no_callback, resources[0], callback)

    def cancel_warning(self) -> None:
        """Cancel the warning that `added` may have scheduled."""
        if self._pending_warning is not None:
            self._pending_warning.cancel()

    def block_ended(self) -> None:
        """Warn if the block has ended without awaiting anything after `add`, so that its resources are lost."""
        if self._has_just_added:
            logger.warning(
                "`async with drm` ended right after `add`, so this node stops; "
                "to keep it running, end the block with `await drm.run()`",
                extra=event("node.ended_early"),
            )

    def _app_continues(self) -> None:
        self._has_just_added = False


def _warn_of_no_callback(resource: Resource, callback: str) -> None:
    logger.warning(
        "this resource names no callback, so its messages are dropped; to receive them, add %s=%r",
        _CALLBACK_FIELDS[resource.kind],
        callback,
        extra=event("resource.remark", resource=resource.id),
    )


def _drops_messages(resource: Resource) -> bool:
    return resource.kind in _CALLBACK_FIELDS and not any(name in resource.fields for name in _READING_FIELDS)
