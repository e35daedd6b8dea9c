"""
`LinkProblems`: why nodes cannot be linked, for the log and the status.

The same nodes meet again and again, with the same result. The log has it once a minute, and the status as long as it
lasts. The names in it come from unknown peers, so their number and length are limited, and control characters removed.
"""

from __future__ import annotations

from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.engine.complaints")

_LOG_AGAIN_S = 60.0
_LOGGED_MAX = 256
_CHARACTERS_MAX = 500


class LinkProblems:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._logged_at: dict[tuple[str, str], float] = {}
        self._problems: dict[str, str] = {}

    def __contains__(self, name: str) -> bool:
        """Whether a problem keeps the peer *name* from being linked."""
        return name in self._problems

    @property
    def newest(self) -> str:
        """The newest problem that keeps a peer from being linked; "" if none is known."""
        return next(reversed(self._problems.values()), "")

    def note(self, name: str, problem: str) -> None:
        """Record that *problem* keeps the peer *name* from being linked, until it is `settled`."""
        self._problems.pop(name, None)
        self._problems[name] = printable(problem)

    def settled(self, name: str) -> None:
        self._problems.pop(name, None)

    def log(self, about: tuple[str, str], message: str) -> None:
        """Log *message*, at most once a minute for the same *about*."""
        now = self._clock.now()
        if now - self._logged_at.get(about, -_LOG_AGAIN_S) < _LOG_AGAIN_S:
            return
        if len(self._logged_at) >= _LOGGED_MAX:
            self._logged_at = {about: at for about, at in self._logged_at.items() if now - at < _LOG_AGAIN_S}
            if len(self._logged_at) >= _LOGGED_MAX:
                return
        self._logged_at[about] = now
        _log.warning("%s", printable(message), extra=event("link.problem"))


def printable(text: str) -> str:
    """Return *text*, which may come from a peer, shortened and without control characters."""
    return "".join(character if character.isprintable() else "?" for character in text[:_CHARACTERS_MAX])
