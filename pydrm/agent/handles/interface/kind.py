"""
The `Kind` interface and the registry of kinds. A kind implements one type of resource and has a stable name.

A replicated definition contains no function, only the kind's name. Each node looks the name up among the kinds that its
own app has registered.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import Any, NamedTuple, Protocol

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.handles.parts.position import CheckpointRules
from pydrm.agent.handles.work.feed import NO_FEED, Feed
from pydrm.agent.reports.truncation import message_of
from pydrm.core.state.records.resource import KIND_BYTES_MAX, Resource
from pydrm.errors import ConfigurationError, Elsewhere


class AppKind(Protocol):
    """
    The implementation of one type of resource, as an application writes it. One instance serves all its resources.

    It may also have these members, which `optional` calls:

        group(resource)         The group whose budget applies, such as the host; "" for none.
        held_back_as(resource)  The third party whose cooldowns apply, or "" to use those of the group.
        remark_on(resource)     A warning about a valid definition, such as an ignored field, or "".
        topics(resource)        The topic patterns that the resource subscribes to. Called after `validate`.

    If it has a set of `fields`, other fields are allowed unless they look like a typo.
    """

    def validate(self, resource: Resource) -> None:
        """
        Check the fields that this kind reads. Must not block or connect.

        Raises:
            InvalidResource: A field is invalid. The error names the field.
        """

    def run(self, hold: Hold) -> Awaitable[None]:
        """
        Open the resource, call `hold.ready()`, and keep it open until cancelled.

        When this returns or raises, the resource must be fully closed, because the agent then reports it as closed. If
        it is cancelled while `hold.valid` is true, it may close gracefully within the close timeout. If it is cancelled
        when the hold is invalid, or for the second time, it must force-close immediately.

        If it exits for any other reason, the agent restarts it with backoff, unless it raised `Permanent`.
        """


class InternalKind(ABC):
    """A kind of pydrm's own. The rules of `AppKind` apply, but `run` gets the context instead of the `Hold`."""

    __slots__ = ()

    @property
    def checkpoint_rules(self) -> CheckpointRules | None:
        """None unless the kind keeps its own record in the checkpoint."""
        return None

    @abstractmethod
    def validate(self, resource: Resource) -> None: ...

    @abstractmethod
    async def run(self, context: HoldContext) -> None: ...


type Kind = AppKind | InternalKind


def start_run(kind: Kind, context: HoldContext) -> Awaitable[None]:
    """Call the `run` of *kind* with what it may use. This is no coroutine, which saves one for each open resource."""
    return kind.run(context) if isinstance(kind, InternalKind) else kind.run(context.hold)


class HandlerOptions(NamedTuple):
    """
    The node's settings that a handler overrides, each None if it doesn't.

    They aren't attributes of the kind, because an application's kind may have a `close_timeout` of its own.
    """

    on_unfenced: str | None = None
    close_timeout_s: float | None = None

    @property
    def exits(self) -> bool | None:
        return None if self.on_unfenced is None else self.on_unfenced == "exit"


_NO_OPTIONS = HandlerOptions()


def optional[T](kind: Kind, method: str, resource: Resource, default: T) -> T:
    """Call one of the optional methods of *kind*, or return *default* if it has none."""
    function = getattr(kind, method, None)
    return default if function is None else function(resource)


def is_guarded(kind: Kind) -> bool:
    """Return whether *kind* declares that it only does I/O through guarded sockets (`only_guarded_sockets`)."""
    # Compare with True, so that an unrelated method with the same name doesn't count.
    return getattr(kind, "only_guarded_sockets", None) is True


def guarded_ports(kind: Kind) -> frozenset[int]:
    """Return the ports to which the connections of *kind* are guarded automatically (`guard_ports`)."""
    return frozenset(getattr(kind, "guard_ports", ()))


class Kinds:
    """
    A manager's registry of kinds.

    Args:
        find: Looks up a kind that the application hasn't registered, such as one from an installed package. Returns
            None if there is none.
        new_feed: Creates the `Feed` of a custom kind, for a hold and its handle. That class is in a higher layer.
    """

    def __init__(
        self,
        find: Callable[[str], Kind | None] = lambda name: None,
        new_feed: Callable[[HoldContext, Any], Feed] = lambda context, handle: NO_FEED,
    ) -> None:
        # Raises Temporary if the resource must not get the credentials that it names.
        self.check_use: Callable[[HoldContext], None] = lambda context: None
        self._new_feed = new_feed
        self._kinds: dict[str, Kind] = {}
        self._offered: dict[str, Callable[[], Kind]] = {}
        self._options: dict[str, HandlerOptions] = {}
        self._find = find
        self._custom: list[str] = []
        self._on_custom: Callable[[str], None] = lambda name: None

    def on_custom(self, callback: Callable[[str], None]) -> None:
        """Call *callback* with the name of each kind that isn't built in: now, and later before that kind can run."""
        self._on_custom = callback
        for name in list(self._custom):
            callback(name)

    def end_outages(self, third_parties: Collection[str]) -> None:
        """Tell the kinds that hold requests back by themselves that *third_parties* work again."""
        for name, kind in list(self._kinds.items()):
            if not self.is_custom(name) and (end := getattr(kind, "end_outages", None)) is not None:
                end(third_parties)

    def is_custom(self, name: str) -> bool:
        """Return whether the kind *name* is not built in."""
        return name in self._custom

    def new_feed(self, context: HoldContext, handle: object) -> Feed:
        """Return a `Delivery` for one run of a handler, or None if its kind is built in."""
        return self._new_feed(context, handle) if self.is_custom(context.resource.kind) else NO_FEED

    def options(self, name: str) -> HandlerOptions:
        """Return the options with which the kind *name* was registered."""
        return self._options.get(name, _NO_OPTIONS)

    def may_exit(self, on_unfenced: str) -> list[str]:
        """Return the names of the kinds that make the process exit if they outlive the lease, given its setting."""
        unguarded = [name for name, kind in list(self._kinds.items()) if not is_guarded(kind)]
        return [name for name in unguarded if (self.options(name).on_unfenced or on_unfenced) == "exit"]

    def _record_custom(self, name: str) -> None:
        self._custom.append(name)
        self._on_custom(name)

    def register(self, name: str, kind: Kind, options: HandlerOptions = _NO_OPTIONS) -> None:
        """
        Add *kind* under *name*.

        Raises:
            ConfigurationError: *name* is invalid or already registered.
        """
        self._check_free(name)
        self._record_custom(name)
        self._options[name] = options
        self._kinds[name] = kind

    def offer(self, name: str, make: Callable[[], Kind]) -> None:
        """
        Register a factory for the kind *name*. *make* is called on first use, on any thread.

        Raises:
            ConfigurationError: As for `register`.
        """
        self._check_free(name)
        self._offered[name] = make

    def _check_free(self, name: str) -> None:
        if not isinstance(name, str) or not name or not name.isprintable() or len(name.encode()) > KIND_BYTES_MAX:
            raise ConfigurationError(
                f"must be a string of 1 to {KIND_BYTES_MAX} bytes without control characters, not {name!r}",
                field="kind",
            )
        if name in self._kinds or name in self._offered:
            raise ConfigurationError(f"{name!r} already has a handler", field="kind")

    def uninstantiated(self, names: Collection[str]) -> set[str]:
        """Return the *names* that have a factory but haven't been instantiated yet. Thread-safe."""
        return {name for name in names if name in self._offered and name not in self._kinds}

    def instantiate_all(self) -> None:
        """Instantiate all kinds that have a factory. Run this in a thread, since the imports take about 100 ms."""
        for name in [*self._offered]:
            self.get(name)

    def get(self, name: str) -> Kind | None:
        """Return the kind called *name*, or None. Raises `ConfigurationError` if it exists but is unusable."""
        kind = self._kinds.get(name)
        if kind is None:
            kind = self._offered[name]() if name in self._offered else self._find(name)
            if kind is not None:
                if name not in self._offered:
                    self._record_custom(name)
                # Another thread may have been faster.
                kind = self._kinds.setdefault(name, kind)
        return kind

    def here(self, name: str, node: str) -> Kind:
        """Return the kind called *name*, or a placeholder whose `run` raises `Elsewhere` if *node* doesn't have it."""
        try:
            kind = self.get(name)
        except Exception as error:  # noqa: BLE001 (third-party packages must not crash the agent)
            return _Unusable(message_of(error) or type(error).__name__)
        return kind or _Unusable(f"kind {name!r} is not registered on node {node!r}")

    def held_back_as(self, resource: Resource) -> str:
        """Return the name used for the cooldowns of the resource's third party, or "" to use its group."""
        return optional(self._of(resource), "held_back_as", resource, "")

    def remark_on(self, resource: Resource) -> str:
        """Return the kind's warning about *resource*, or "" if there is none."""
        return optional(self._of(resource), "remark_on", resource, "")

    def _of(self, resource: Resource) -> Kind:
        return self._kinds.get(resource.kind) or self.here(resource.kind, "")

    def __iter__(self) -> Iterator[str]:
        return iter(sorted({*self._kinds, *self._offered}))


class _Unusable(InternalKind):
    def __init__(self, why: str) -> None:
        self._why = why

    def validate(self, resource: Resource) -> None:
        """Accept any resource, since the fields of an unknown kind can't be checked."""

    async def run(self, context: HoldContext) -> None:
        # During a rolling deploy, another node may already have the kind.
        raise Elsewhere(self._why)
