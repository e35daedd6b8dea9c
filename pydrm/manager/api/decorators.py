"""The methods of `ResourceManager` by which an app registers its callbacks, hooks, handlers and sources."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, overload

from pydrm.agent.handles.hooks import HoldHook, HoldHooks
from pydrm.agent.handles.kind import Kinds
from pydrm.engine import Host
from pydrm.errors import ConfigurationError
from pydrm.handlers.built_in import BuiltIn
from pydrm.handlers.custom import kind_of
from pydrm.handlers.delivery.callbacks import Callback, Callbacks
from pydrm.sources.registry import Sources
from pydrm.system.clock import Clock

C = TypeVar("C", bound=Callback)
H = TypeVar("H", bound=Callable[..., Any])
A = TypeVar("A", bound=HoldHook)
P = TypeVar("P", bound=Callable[[], object])


class Registering:
    """The methods of `ResourceManager` that an app calls before the start, on each node alike."""

    _built_in: BuiltIn
    _callbacks: Callbacks
    _clock: Clock
    _hold_hooks: HoldHooks
    _host: Host
    _kinds: Kinds
    _sources: Sources

    @overload
    def on_message(self, name: str) -> Callable[[C], C]: ...
    @overload
    def on_message(self, name: C) -> C: ...
    def on_message(self, name: Any) -> Any:
        """
        Register the decorated async function for the messages of resources whose field `on_message` is *name*.

        Register it on each node: the cluster keeps only the name. Without a name, `@drm.on_message`, the function's own
        name counts.

        Raises:
            ConfigurationError: The function is not async, or *name* is taken.
        """

        if callable(name):
            return self.on_message(_own_name(name))(name)

        def register(callback: C) -> C:
            self._callbacks.register(name, callback)
            return callback

        return register

    @overload
    def on_connect(self, name: str) -> Callable[[H], H]: ...
    @overload
    def on_connect(self, name: H) -> H: ...
    def on_connect(self, name: Any) -> Any:
        """
        Register the decorated function for the connections of websockets whose field `on_connect` is *name*.

        It gets a `Connect` before each connection, and may change the url, the headers and the first messages. An async
        function ends before the connection is made. An async generator with one `yield` encloses the connection.

        Register it on each node: the cluster keeps only the name. Without a name, the function's own name counts.

        Raises:
            ConfigurationError: The function is neither, or *name* is taken.
        """
        if callable(name):
            return self.on_connect(_own_name(name))(name)

        def register(hook: H) -> H:
            self._built_in.connect_hooks.register(name, hook)
            return hook

        return register

    @overload
    def on_assigned(self, hook: A) -> A: ...
    @overload
    def on_assigned(self) -> Callable[[A], A]: ...
    def on_assigned(self, hook: Any = None) -> Any:
        """
        Register the decorated async function to be called with the `Hold` of each resource that this node gets.

        It ends before the first connection is made. If it raises, this was a failed try to open the resource.

        Raises:
            ConfigurationError: The function is not async.
        """
        if hook is None:
            return self.on_assigned
        self._hold_hooks.on_assigned(hook)
        return hook

    @overload
    def on_released(self, hook: A) -> A: ...
    @overload
    def on_released(self) -> Callable[[A], A]: ...
    def on_released(self, hook: Any = None) -> Any:
        """
        Register the decorated async function to be called with the `Hold` of each resource that this node gives up.

        It is called after the last connection is closed. While `hold.valid`, the next holder waits for it, for
        `close_timeout` at most, and gets the checkpoint that it notes. If `hold.valid` is false, the lease was over
        before, and another node may hold the resource already. After a crash it is not called.

        Raises:
            ConfigurationError: The function is not async.
        """
        if hook is None:
            return self.on_released
        self._hold_hooks.on_released(hook)
        return hook

    @overload
    def handler(self, kind: H) -> H: ...
    @overload
    def handler(self, kind: str, *, guarded: bool = False) -> Callable[[H], H]: ...
    @overload
    def handler(self, kind: str, handler: object, *, guarded: bool = False) -> object: ...
    def handler(self, kind: Any, handler: object = None, *, guarded: bool = False) -> object:
        """
        Register the handler that holds resources of *kind*: an async function, or a class or object with hooks.

        Use it as a decorator, `@drm.handler("mqtt")`, or pass *handler*. Without a name, the function's own counts.
        `pydrm.handlers.custom` describes handlers.

        Args:
            guarded: Say that the handler acts on third parties through sockets alone that it gives to `hold.guard`.
                Then cutting them is enough when the lease ends. For any other handler that goes on, the process ends.

        Raises:
            ConfigurationError: *handler* cannot be a handler, or *kind* has one already.
        """
        if callable(kind) and handler is None:
            return self.handler(_own_name(kind), kind, guarded=guarded)
        if handler is None:
            return lambda decorated: self.handler(kind, decorated, guarded=guarded)
        made = kind_of(kind, handler, clock=self._clock, random=self._host.random, guarded=guarded)
        self._kinds.register(kind, made)
        return handler

    @overload
    def source(self, name: P) -> P: ...
    @overload
    def source(self, name: str) -> Callable[[P], P]: ...
    @overload
    def source(self, name: str, plugin: Callable[[], object]) -> object: ...
    def source(self, name: Any, plugin: Callable[[], object] | None = None) -> object:
        """
        Register the class that fetches resources for sources of the kind "source.*name*".

        Use it as a decorator, `@drm.source("customers")`, or pass *plugin*, on each node and before `start`. Without a
        name, that of the class counts.
        `pydrm.sources.plugin` describes the class.

        Raises:
            ConfigurationError: *plugin* has no method `fetch_resources`, or *name* is taken.
        """
        if callable(name) and plugin is None:
            return self.source(_own_name(name), name)
        if plugin is None:
            return lambda decorated: self.source(name, decorated)
        self._sources.register(name, plugin)
        return plugin


def _own_name(registered: Callable[..., object]) -> str:
    """Return the name of a function or class that was registered without one."""
    name = getattr(registered, "__name__", "")
    if not name:
        raise ConfigurationError(f'is missing for {registered!r}: register it by ("name")', field="name")
    return str(name)
