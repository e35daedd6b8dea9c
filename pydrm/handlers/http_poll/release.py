"""
`ReleaseGuard`: makes a graceful release wait until the current page is fetched, reported and saved.

A release doesn't wait for anything that may take arbitrarily long: the budget for the next page, a long poll that has
no news yet, or the backoff of a callback. The next holder then continues the poll at once.
"""

from contextlib import AbstractContextManager

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.handlers.http_poll.progress import Progress


@attrs.define(eq=False, repr=False)
class ReleaseGuard:
    _context: HoldContext
    _progress: Progress
    # The block that a release waits for, if any. An `ExitStack` would take about 800 bytes for each resource.
    _finishing: AbstractContextManager[None] | None = None

    def delay(self) -> None:
        """Make a release wait until `allow` is called. Raises Releasing if one has begun."""
        self.allow()
        # Saved when the release begins, because a poller that is force-closed later cannot save anything.
        finishing = self._context.closing.finishing("the poll", self._progress.save_as_due)
        finishing.__enter__()
        self._finishing = finishing

    def delay_unless_begun(self) -> None:
        """Like `delay`, for a page that continues even if a release has begun."""
        if not self._context.closing.has_begun:
            self.delay()

    def allow(self) -> None:
        """Let a release cancel the poller at its next `await`. Idempotent."""
        finishing, self._finishing = self._finishing, None
        if finishing is not None:
            finishing.__exit__(None, None, None)
