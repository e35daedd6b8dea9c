"""
All errors of pydrm, ordered by the way out for the caller.

    DrmError
    +-- ConfigurationError     fix the configuration or the definition named in `.field`
    |   +-- InvalidResource    ... of the resource named in `.resource`; nothing was added
    +-- ClusterRefused         the cluster said no; `.reason` says why
    |   +-- Superseded         another process runs under this node's name: stop this one
    |   +-- Outdated           this version of pydrm is too old for the cluster: start a newer one here
    +-- Unavailable            no majority answered in time: the outcome is unknown, repeat
    +-- DiskFailed             the data directory cannot be trusted any more: this node stopped
    +-- Fenced                 the lease is over: stop what you do for this resource now
    +-- HandlerError           raised BY handlers, to control the next try
        +-- Temporary          try again after `.delay` seconds
        |   +-- Elsewhere      ... on another node, at once: this one cannot
        +-- Permanent          do not try again until the definition changes
        +-- Reconnect          open another connection: nothing has failed
"""

from __future__ import annotations

__all__ = [
    "ClusterRefused",
    "ConfigurationError",
    "DiskFailed",
    "DrmError",
    "Elsewhere",
    "Fenced",
    "HandlerError",
    "InvalidResource",
    "Outdated",
    "Permanent",
    "Reconnect",
    "Superseded",
    "Temporary",
    "Unavailable",
]


class DrmError(Exception):
    """The base of every exception that pydrm raises on purpose."""


class ConfigurationError(DrmError):
    """
    A setting cannot be used; nothing was changed.

    Attributes:
        field: The setting's name as the configuration file spells it, or "".
    """

    def __init__(self, message: str, *, field: str = "") -> None:
        super().__init__(f"{field}: {message}" if field else message)
        self.field = field


class InvalidResource(ConfigurationError):
    """
    A resource's definition does not fit; nothing was added.

    Attributes:
        resource: The resource's id, as far as it could be read.
        field: The field at fault.
    """

    def __init__(self, message: str, *, resource: str, field: str) -> None:
        DrmError.__init__(self, f"resource {resource!r}, field {field!r}: {message}")
        self.resource = resource
        self.field = field


class ClusterRefused(DrmError):
    """
    The cluster decided against a request; it changed nothing.

    Attributes:
        reason: A short word for programs, such as "not-found".
    """

    def __init__(self, message: str, *, reason: str) -> None:
        super().__init__(message)
        self.reason = reason


class Superseded(ClusterRefused):
    """Another process has joined under this node's name. This one holds no resources any more and must stop."""


class Outdated(ClusterRefused):
    """
    The log has, or may have, commands that this version of pydrm cannot apply. This node holds no resources and must
    stop.

    A newer version can use the data directory as it is.
    """

    def __init__(self, message: str, *, reason: str = "too-old") -> None:
        super().__init__(message, reason=reason)


class Unavailable(DrmError):
    """
    No majority answered within the deadline.

    The request may still take effect, even after a later request that has succeeded, and can then undo that one. Add
    and remove are idempotent: repeat the call until it succeeds before you make another change to the same resource.

    Attributes:
        unsent: Whether the request was certainly never sent, so that it will never take effect.
        stopped: Whether this node was stopped, so that another try here is in vain.
    """

    unsent = False
    stopped = False


class DiskFailed(DrmError):
    """
    Writing or syncing the data directory failed, so this node can acknowledge no more entries.

    A failed fdatasync is never repeated: the kernel may have dropped the pages already
    (Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020).
    """


class Fenced(DrmError):
    """The lease or the assignment that this action depends on is over."""


class HandlerError(DrmError):
    """The base of the exceptions by which a handler controls the next try."""


class Temporary(HandlerError):
    """
    Opening failed for now.

    Attributes:
        delay: Seconds until the next try, a day at most; None leaves it to the backoff.
    """

    def __init__(self, message: str = "", *, delay: float | None = None) -> None:
        super().__init__(message)
        self.delay = delay


class Elsewhere(Temporary):
    """This node cannot open the resource, but another one may. This node gives it up at once."""


class Permanent(HandlerError):
    """Opening cannot succeed with this definition. There are no more tries until it changes."""


class Reconnect(HandlerError):
    """
    The connection is of no use any more: close it, and open another one.

    A callback of a websocket raises it, or a handler. It does not count as a failure. If the connection was open for
    less than 5 s, the next one waits as after a failure.
    """
