"""
Imports the kinds of the cluster's resources before this node joins.

Otherwise the first resources assigned to the node would have to wait for the imports.
"""

from contextlib import suppress
from itertools import islice

from pydrm.agent.handles.interface.kind import Kinds
from pydrm.core.state.state import State
from pydrm.engine import Mailbox
from pydrm.errors import ConfigurationError

# Only the kinds of this many resources are preloaded.
_SCAN_MAX = 1000


class KindPreloader:
    """Delays the join while the application's loop imports kinds. Runs on the engine's thread."""

    def __init__(self, kinds: Kinds, app: Mailbox) -> None:
        self._kinds = kinds
        self._app = app
        self._tried: set[str] = set()
        self._in_progress = False

    def load(self, state: State) -> bool:
        """Start importing the kinds used in *state* on the application's loop. Return whether that is in progress."""
        if not self._in_progress:
            few = islice(state.records.values(), _SCAN_MAX)
            names = self._kinds.uninstantiated({record.definition.kind for record in few}) - self._tried
            if names:
                self._in_progress = True
                self._app.post(self._make, names)
        return self._in_progress

    def _make(self, names: set[str]) -> None:
        """Import the kinds. Runs on the application's loop."""
        try:
            for name in sorted(names):
                # The resource that cannot be opened reports the error.
                with suppress(ConfigurationError):
                    self._kinds.get(name)
        finally:  # whatever an import raises, the node must join
            self._tried |= names
            self._in_progress = False
