"""
Checks the cluster's stored resources against this node's settings before the node first joins.

A node that has joined gets its share of the resources. If it only found out then that it must stop, each start of a
crash loop would move them twice. A later join is not checked, because a running node must not stop over stored data.
"""

from __future__ import annotations

from collections.abc import Callable

from pydrm.core.state.state import State
from pydrm.engine import Mailbox

# More resources are checked on the app's loop, because the other voters may be waiting for the engine's thread.
RECORDS_ON_ENGINE_MAX = 1000


class JoinCheck:
    """
    Runs the check once.

    Args:
        check: Raises if this node must not join. It may be called on either thread.
        fail: Stops the node. Called on the app's loop.
    """

    def __init__(self, check: Callable[[State], None], app: Mailbox, fail: Callable[[BaseException], None]) -> None:
        self._check = check
        self._app = app
        self._fail = fail
        self._has_begun = False
        self._has_passed = False

    def allows_join(self, state: State) -> bool:
        """Begin the check, and return whether it has passed. Call it on the engine's thread, with a current *state*."""
        if not self._has_begun:
            self._has_begun = True
            if len(state.records) <= RECORDS_ON_ENGINE_MAX:
                self._run(state)
            else:
                self._app.post(self._run, state)
        return self._has_passed

    def _run(self, state: State) -> None:
        try:
            self._check(state)
        except Exception as error:  # noqa: BLE001 (`start` raises it, and would otherwise wait forever)
            self._app.post(self._fail, error)
        else:
            self._has_passed = True
