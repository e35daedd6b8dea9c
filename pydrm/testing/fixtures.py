"""
pytest fixtures, available wherever pydrm is installed.

They are synchronous because the async fixtures of pytest-asyncio and anyio cannot be used together.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import pytest

# pytest imports this module on every run, so everything else is imported lazily.
if TYPE_CHECKING:
    from pydrm import Client, Failure, ResourceManager
    from pydrm.testing.background import NodeFactory
    from pydrm.testing.recorded import RecordedConnect, RecordedHold, RecordedMessage, RecordedRequest

__all__ = ["pydrm_client", "pydrm_connect", "pydrm_hold", "pydrm_message", "pydrm_node", "pydrm_request"]


@pytest.fixture
def pydrm_hold() -> "Callable[..., RecordedHold]":
    """
    Return a factory for a `Hold` that can be passed to a handler and records what the handler does with it.

        hold = pydrm_hold("account", kind="mine", url="...", token=7, checkpoint={"page": 3})

    For a handler that calls `deliverer`, pass `callbacks=drm`, or functions by name, as in `callbacks={"save": save}`.
    Additional arguments become fields of the resource, and so do those in `values`, as in the typed classes.
    """
    from pydrm import Resource, ResourceManager
    from pydrm.testing.recorded import RecordedHold

    def make(
        id: str = "r1", *, token: int = 1, node: str = "a", checkpoint: Any = None, kind: str = "test", **fields: Any
    ) -> RecordedHold:
        # A resource may also have a field of that name.
        given = fields.get("callbacks")
        has_functions = isinstance(given, Mapping) and any(map(callable, given.values()))
        callbacks = fields.pop("callbacks") if has_functions or isinstance(given, ResourceManager) else None
        # A plain `Resource` keeps `values` as a field, so a custom handler may read that too.
        values = fields.get("values")
        resource = Resource(id, kind=kind, **{**values, **fields} if isinstance(values, Mapping) else fields)
        return RecordedHold(resource, token=token, node=node, checkpoint=checkpoint, callbacks=callbacks)

    return make


@pytest.fixture
def pydrm_message(pydrm_hold: "Callable[..., RecordedHold]") -> "Callable[..., RecordedMessage]":
    """
    Return a factory for a `Message` that can be passed to a callback. Arguments other than *data* go to `pydrm_hold`.

        message = pydrm_message({"e": "filled"}, id="account", token=7)
        event = pydrm_message({"price": 1}, kind="http_stream", event="trade", event_id="41")

    A built-in *kind* gets its own class, such as `StreamEvent`, with the attributes that the arguments name. Use
    `event_id` for `StreamEvent.id`, because `id` is the resource's.

    With `hold=connect.hold`, the message arrives on the connection of a `pydrm_connect`, and shares its `state`.
    """
    from pydrm.testing.recorded import RecordedHold, recorded_message

    def make(data: Any, **arguments: Any) -> RecordedMessage:
        # A resource may also have a field of that name.
        if isinstance(arguments.get("hold"), RecordedHold):
            return recorded_message(data, arguments.pop("hold"), **arguments)
        return recorded_message(data, pydrm_hold(**arguments))

    return make


@pytest.fixture
def pydrm_connect(pydrm_hold: "Callable[..., RecordedHold]") -> "Callable[..., RecordedConnect]":
    """
    Return a factory for a `Connect` that can be passed to an `on_connect` hook. Other arguments go to `pydrm_hold`.

        connect = pydrm_connect("account", url="wss://example.com/feed", token=7, checkpoint=41)
        connect = pydrm_connect("account", rejected=True, last_failure=Failure(close_code=4004))
        connect = pydrm_connect("account", incoming=[{"type": "hello"}, {"type": "auth_ok"}])

    The fields `url`, `headers` and `subscribe` are its initial values. Templates in them are not rendered.

    After `open`, the socket receives the *incoming* messages as they are, and raises those that are exceptions. When
    none is left, it raises TimeoutError. What it sends is in `hold.sent`. After the hook, `command` simulates
    `drm.send`, and `arrive` passes a message to the function given to `intercept`.
    """
    from copy import deepcopy

    from pydrm.testing.recorded import RecordedConnect, serve
    from pydrm.text.plain_values import plain

    def make(
        id: str = "r1",
        *,
        url: str = "wss://example.com",
        kind: str = "websocket",
        rejected: bool = False,
        last_failure: Failure | None = None,
        incoming: Iterable[Any] = (),
        **hold: Any,
    ) -> RecordedConnect:
        held, headers = pydrm_hold(id, kind=kind, url=url, **hold), dict(hold.get("headers") or {})
        url, headers, subscribe = plain([url, headers, deepcopy(hold.get("subscribe"))])
        connect = RecordedConnect(url, headers, subscribe, held, None, rejected, last_failure)
        serve(connect, incoming)
        return connect

    return make


@pytest.fixture
def pydrm_request(pydrm_hold: "Callable[..., RecordedHold]") -> "Callable[..., RecordedRequest]":
    """
    Return a factory for the `OutgoingRequest` of an `on_request` hook. Other arguments go to `pydrm_hold`.

        request = pydrm_request("customer", topic="orders.filled", event_id="evt_1", body=b"{}")
        request = pydrm_request("devices", kind="http_poll", rejected=True)

    The fields `url` and `headers` are its initial values. Templates in them are not rendered.
    """
    from pydrm.testing.recorded import RecordedRequest
    from pydrm.text.plain_values import plain

    def make(
        id: str = "r1",
        *,
        url: str = "https://example.com",
        kind: str = "webhook",
        rejected: bool = False,
        last_failure: Failure | None = None,
        topic: str = "",
        event_id: str = "",
        body: bytes = b"",
        **hold: Any,
    ) -> RecordedRequest:
        held, headers = pydrm_hold(id, kind=kind, url=url, **hold), dict(hold.get("headers") or {})
        url, headers, topic, event_id = plain([url, headers, topic, event_id])
        return RecordedRequest(
            url, headers, held, None, rejected, last_failure, topic=topic, event_id=event_id, body=body
        )

    return make


@pytest.fixture
def pydrm_node() -> "Iterator[NodeFactory]":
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


@pytest.fixture
def pydrm_client(pydrm_node: "NodeFactory", monkeypatch: pytest.MonkeyPatch) -> "Callable[..., Client]":
    """
    Return a function that serves the admin API of a running node on a free port, and returns a `Client` for it.

        client = pydrm_client(pydrm_node(drm))  # or pydrm_client() for a new in-memory node

    Until the test ends, every `Client` in this process calls that node, including those that your views created on
    import. Child processes find it in `PYDRM_ADMIN`.
    """
    from pydrm import Client
    from pydrm.client.client import nodes_of
    from pydrm.client.failover import Nodes
    from pydrm.testing.background import background_of

    request = Nodes.request

    def make(manager: ResourceManager | None = None) -> Client:
        url = background_of(pydrm_node).serve(pydrm_node() if manager is None else manager)
        monkeypatch.setenv("PYDRM_ADMIN", url)
        for name in ("PYDRM_ADMIN_TOKEN_FILE", "PYDRM_TLS_CERT", "PYDRM_TLS_KEY", "PYDRM_TLS_CA"):
            monkeypatch.delenv(name, raising=False)
        client = Client()
        monkeypatch.setattr(Nodes, "request", lambda _, *args, **kwargs: request(nodes_of(client), *args, **kwargs))
        return client

    return make
