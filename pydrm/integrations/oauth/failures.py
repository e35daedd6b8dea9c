"""Keeps an outage of the token endpoint from being logged at every attempt of every account."""

import threading
from collections import OrderedDict
from typing import Any

from pydrm.integrations.oauth.stores import Grant

# A failure that lasts is logged again after this time, so that an alert on the log doesn't end before the outage.
REPEAT_S = 600


class LoggedFailures:
    """The failed refreshes that were logged in the last `REPEAT_S`. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # The oldest first. The keys are hashes, so that no token is kept.
        self._logged_at: OrderedDict[int, float] = OrderedDict()

    def add(self, account: Any, grant: Grant, failure: Exception, now: float) -> bool:
        """Return whether to log *failure*. After a new link or a successful refresh, the same error is news again."""
        key = hash((repr(account), grant.refresh_token, grant.access_token, str(failure)))
        with self._lock:
            if key in self._logged_at:
                return False
            self._logged_at[key] = now
            return True

    def forget_old(self, now: float) -> None:
        """Call this before each refresh, so that a removed account is forgotten even if no other one fails."""
        with self._lock:
            while self._logged_at and next(iter(self._logged_at.values())) <= now - REPEAT_S:
                self._logged_at.popitem(last=False)
