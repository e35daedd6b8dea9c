"""
pytest fixtures, available wherever pydrm is installed.

They are synchronous because the async fixtures of pytest-asyncio and anyio cannot be used together.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import pytest

# pytest imports this module on every run, so everything else is imported lazily.
if TYPE_CHECKING:
    from pydrm import Connect
    from pydrm.testing.background import NodeFactory
    from pydrm.testing.recorded import RecordedHold, RecordedMessage

__all__ = ["pydrm_connect", "pydrm_hold", "pydrm_message", "pydrm_node"]


@pytest.fixture
def pydrm_hold() -> Callable[..., RecordedHold]:
    """
    Return a factory for a `Hold` that can be passed to a handler and records what the handler does with it.

        hold = pydrm_hold("account", kind="mine", url="...", token=7, checkpoint={"page": 3})

    Additional arguments become fields of the resource.
    """
    from pydrm import Resource
    from pydrm.testing.recorded import RecordedHold

    def make(
        id: str = "r1", *, token: int = 1, node: str = "a", checkpoint: Any = None, kind: str = "test", **fields: Any
    ) -> RecordedHold:
        return RecordedHold(Resource(id, kind=kind, **fields), token=token, node=node, checkpoint=checkpoint)

    return make


@pytest.fixture
def pydrm_message(pydrm_hold: Callable[..., RecordedHold]) -> Callable[..., RecordedMessage]:
    """
    Return a factory for a `Message` that can be passed to a callback. Arguments other than *data* go to `pydrm_hold`.

        message = pydrm_message({"e": "filled"}, id="account", token=7)
    """
    from pydrm.testing.recorded import RecordedMessage

    def make(data: Any, **hold: Any) -> RecordedMessage:
        held = pydrm_hold(**hold)
        return RecordedMessage(data, held, connection=held._connection)

    return make


@pytest.fixture
def pydrm_connect(pydrm_hold: Callable[..., RecordedHold]) -> Callable[..., Connect]:
    """
    Return a factory for a `Connect` that can be passed to an `on_connect` hook. Its arguments go to `pydrm_hold`.

        connect = pydrm_connect("account", url="wss://example.com/feed", token=7, checkpoint=41)

    The fields `url`, `headers` and `subscribe` are its initial values. Templates in them are not rendered.
    """
    from copy import deepcopy

    from pydrm import Connect

    def make(id: str = "r1", *, url: str = "wss://example.com", kind: str = "websocket", **hold: Any) -> Connect:
        held = pydrm_hold(id, kind=kind, url=url, **hold)
        return Connect(url, dict(hold.get("headers") or {}), deepcopy(hold.get("subscribe")), held)

    return make


@pytest.fixture
def pydrm_node() -> Iterator[NodeFactory]:
    """
    Return a function that starts a single-node in-memory cluster for the duration of the test; see `NodeFactory`.

        drm = pydrm_node()              # or pydrm_node(drm) with your app's manager
        asyncio.run(drm.add(Resource("r1", kind="mine")))

        async with pydrm_node.on_this_loop(drm):  # if callbacks use async fixtures, such as a connection pool
            await drm.add(Resource("r1", kind="mine"))
    """
    from pydrm.testing.background import Background, NodeFactory

    with Background() as background:
        yield NodeFactory(background)
