"""
The values of a grant's lock. It is a column, so an endpoint that hangs occupies no database connection.

A lock is Unix time in microseconds:

    positive    A refresh is running until then, or its process has crashed.
    negative    None is running, and none may start before then. This is a pause.
    0           One may start.

A pause follows Retry-After, or a refresh for a rejected token. That one doubles while the rejections continue, so a
resource that is always rejected causes few refreshes. A short-lived token gets a pause of 0 s, which records when it
was issued.

A pause ends at a whole second, and its milliseconds are a note for the other processes: its length in seconds, plus 100
if the provider has responded to the rejection with the same token.
"""

import math

from pydrm.integrations.oauth.stores import Grant

_PAUSE_S_MIN, _PAUSE_S_MAX = 2, 60

# A rejection continues a series if it comes within this time after the pause.
_SERIES_S = 20

_REPEATED = 100


def held_until(unix_time: float) -> int:
    return int(unix_time * 1e6)


def paused_until(unix_time: float, note: int = 0) -> int:
    return -(math.floor(unix_time) * 1_000_000 + note * 1000)


def ends_at(lock: int) -> float:
    return abs(lock) / 1e6


def after_expiry(new: Grant, now: float, margin_s: float) -> int:
    """Return the lock that follows an ordinary refresh."""
    return paused_until(now) if new.expires_at - now < 2 * margin_s else 0


def after_rejection(old: Grant, new: Grant, now: float) -> int:
    """Return the lock that follows a refresh for a rejected token."""
    former_s = _note(old.lock) % _REPEATED if now < ends_at(old.lock) + _SERIES_S else 0
    # The account's other resources need the next token before this one expires.
    length_s = int(min(max(2 * former_s, _PAUSE_S_MIN), _PAUSE_S_MAX, max(new.expires_at - now, 0) / 2))
    return paused_until(now + length_s, length_s + _REPEATED * (new.access_token == old.access_token))


def is_confirmed(lock: int, now: float) -> bool:
    """Return whether the provider has just repeated a rejected token, so that all callers should try it again."""
    return _note(lock) >= _REPEATED and now < ends_at(lock)


def due_at(grant: Grant, margin_s: float) -> float:
    """Return when to replace the access token. One that lasts less than *margin_s* would otherwise always be due."""
    if grant.lock < 0:
        margin_s = min(margin_s, max(grant.expires_at - ends_at(grant.lock), 0) / 2)
    return grant.expires_at - margin_s


def _note(lock: int) -> int:
    # Rounded, because a timestamp column may be off by a microsecond.
    return round(-lock / 1000) % 1000 if lock < 0 else 0
