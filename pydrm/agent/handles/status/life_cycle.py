"""
The life cycle of a `Handle`: its phases, and how each trigger changes them. Pure.

    Rule 1.  A close is never undone: no cell leads back to a live phase.
    Rule 2.  A force-close happens once. The handle revokes the hold and cancels its task when it first enters a forced
             phase.
    Rule 3.  After EXIT only `on_released` runs. A graceful close doesn't cancel it, but a force-close does.

    phase           START    RESTART     RUN_ENDED  RELEASE  FORCE           TIMEOUT         EXIT
    WAITING         RUNNING  -           -          CLOSING  FORCE_CLOSED    -               EXITING
    RUNNING         -        RESTARTING  WAITING    CLOSING  FORCE_CLOSED    -               EXITING
    RESTARTING      -        -           WAITING    CLOSING  FORCE_CLOSED    -               EXITING
    EXITING         -        -           -          CLEANUP  FORCED_CLEANUP  -               -
    CLOSING         -        -           -          -        FORCE_CLOSED    OVERDUE         CLEANUP
    CLEANUP         -        -           -          -        FORCED_CLEANUP  FORCED_CLEANUP  -
    FORCE_CLOSED    -        -           -          -        -               OVERDUE         FORCED_CLEANUP
    OVERDUE         -        -           -          -        -               -               FORCED_CLEANUP
    FORCED_CLEANUP  -        -           -          -        -               -               -

A handle is gone once its task has finished, in whatever phase.
"""

import enum


class Trigger(enum.Enum):
    """An event that may change the phase of a handle."""

    START = enum.auto()  # a run of the handler begins
    RESTART = enum.auto()  # `reconnect` begins to stop it
    RUN_ENDED = enum.auto()  # it has returned or raised
    RELEASE = enum.auto()  # the agent asks for a graceful close
    FORCE = enum.auto()  # the lease or the assignment has ended
    TIMEOUT = enum.auto()  # a graceful close has taken too long
    EXIT = enum.auto()  # the handler will not run again


class Phase(enum.Enum):
    """The state of a handle."""

    WAITING = enum.auto()  # for a backoff, a budget or a file descriptor
    RUNNING = enum.auto()
    RESTARTING = enum.auto()  # the run is being stopped, but the hold remains
    EXITING = enum.auto()  # it has found its hold invalid before the agent has closed it
    CLOSING = enum.auto()  # running work finishes, and then the handler is cancelled
    CLEANUP = enum.auto()
    FORCE_CLOSED = enum.auto()  # its sockets are shut down, and the handler is cancelled
    OVERDUE = enum.auto()  # the same, and it delays the next holder
    FORCED_CLEANUP = enum.auto()

    @property
    def is_live(self) -> bool:
        """Whether the agent has not begun to close the handle."""
        return self in _LIVE

    @property
    def is_running(self) -> bool:
        """Whether the handle is live, and its handler is running."""
        return self in _RUNNING

    @property
    def is_forced(self) -> bool:
        return self in _FORCED

    @property
    def has_exited(self) -> bool:
        """Whether the handler will not run again."""
        return self in _EXITED

    def after(self, trigger: Trigger) -> Phase:
        """Return the next phase, which is the same if *trigger* doesn't apply."""
        return TABLE[self].get(trigger, self)


_RUNNING = (Phase.RUNNING, Phase.RESTARTING)
_LIVE = (*_RUNNING, Phase.WAITING, Phase.EXITING)
_FORCED = (Phase.FORCE_CLOSED, Phase.OVERDUE, Phase.FORCED_CLEANUP)
_EXITED = (Phase.EXITING, Phase.CLEANUP, Phase.FORCED_CLEANUP)

_ENDINGS = {Trigger.RELEASE: Phase.CLOSING, Trigger.FORCE: Phase.FORCE_CLOSED, Trigger.EXIT: Phase.EXITING}

TABLE: dict[Phase, dict[Trigger, Phase]] = {
    Phase.WAITING: {Trigger.START: Phase.RUNNING, **_ENDINGS},
    Phase.RUNNING: {Trigger.RESTART: Phase.RESTARTING, Trigger.RUN_ENDED: Phase.WAITING, **_ENDINGS},
    Phase.RESTARTING: {Trigger.RUN_ENDED: Phase.WAITING, **_ENDINGS},
    Phase.EXITING: {Trigger.RELEASE: Phase.CLEANUP, Trigger.FORCE: Phase.FORCED_CLEANUP},
    Phase.CLOSING: {Trigger.FORCE: Phase.FORCE_CLOSED, Trigger.TIMEOUT: Phase.OVERDUE, Trigger.EXIT: Phase.CLEANUP},
    Phase.CLEANUP: {Trigger.FORCE: Phase.FORCED_CLEANUP, Trigger.TIMEOUT: Phase.FORCED_CLEANUP},
    Phase.FORCE_CLOSED: {Trigger.TIMEOUT: Phase.OVERDUE, Trigger.EXIT: Phase.FORCED_CLEANUP},
    Phase.OVERDUE: {Trigger.EXIT: Phase.FORCED_CLEANUP},
    Phase.FORCED_CLEANUP: {},
}
