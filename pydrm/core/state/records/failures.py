"""`Failing`: since when a resource has not worked, and `Fault`, where and how it last failed. Since protocol 5."""

import enum

import msgspec

CAUSE_CHARACTERS_MAX = 120


class Origin(enum.StrEnum):
    """Where a failure arose."""

    THIRD_PARTY = "third_party"  # at the server or on the way to it; never a guess
    APP = "app"  # in the application's own hook, callback or configuration
    UNKNOWN = "unknown"


class Scope(enum.StrEnum):
    """What has failed, which determines the work that ends the failure. Since protocol 6."""

    STARTUP = "startup"  # on_assigned failed, a hook hangs, or the handler isn't ready
    ATTEMPT = "attempt"  # a connection or a request
    SESSION = "session"  # a connection was opened, and then rejected
    SILENCE = "silence"  # a connection ended without a message
    HANDLER = "handler"  # a custom handler raised after it was ready
    CALLBACK = "callback"  # a message is being retried
    MESSAGE = "message"  # a message was dropped, because its callback failed or it could not be decoded


class Fault(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A failure, as the resource's customer may see it.

    Attributes:
        cause: A short description, such as "the connection failed", or "". It never contains the text of the
            application's exceptions, and does not vary between attempts that fail in the same way.
        while_open: Whether the resource has been failing although it was open, so that opening it proves nothing.
        in_hook: Whether a hook raised it before the resource was open, so that a login ends it. Since protocol 7.
        is_delayed: Whether the server or the application asked for a delay, which `reconnect` doesn't shorten. Since
            protocol 7.
    """

    origin: Origin = Origin.UNKNOWN
    cause: str = ""
    while_open: bool = False
    in_hook: bool = False
    is_delayed: bool = False


class Failing(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A resource that has not worked since it failed. Unlike the condition of a holder, this outlasts moves.

    Attributes:
        since_ms: The time of the first failure, in milliseconds since the epoch.
        fault: The last failure.
        origin_since_ms, scope: Since when the origin of *fault* has applied, and its scope. Until protocol 6 they keep
            their defaults, which older nodes skip in a snapshot.
    """

    resource: str
    since_ms: int
    fault: Fault
    origin_since_ms: int = 0
    scope: Scope = Scope.ATTEMPT

    def parts(self) -> tuple[object, ...]:
        fault = self.fault
        scope = (self.origin_since_ms, self.scope.value) if self.origin_since_ms else ()
        circumstances = (fault.in_hook, fault.is_delayed) if fault.in_hook or fault.is_delayed else ()
        return (self.resource, self.since_ms, fault.origin.value, fault.cause, fault.while_open, *scope, *circumstances)


class LostLeases(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    How often a resource's code has blocked the event loop until a lease expired. Since protocol 7.

    Attributes:
        count: The number of consecutive expired leases.
        token, at_ms: From the latest `Blame`.
        quarantine: The number of the quarantine that it began, or 0.
    """

    resource: str
    count: int = 0
    token: int = 0
    at_ms: int = 0
    quarantine: int = 0

    def parts(self) -> tuple[object, ...]:
        return msgspec.structs.astuple(self)
