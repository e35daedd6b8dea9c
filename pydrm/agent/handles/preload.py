"""`KindPreloader`: has the kinds of the cluster's resources imported before this node joins. On the engine's thread."""

from __future__ import annotations

from contextlib import suppress
from itertools import islice

from pydrm.agent.handles.kind import Kinds
from pydrm.core.state.state import State
from pydrm.engine import Mailbox
from pydrm.errors import ConfigurationError

# The kinds of more resources than these are not looked up.
_LOOKED_AT_MAX = 1000


class KindPreloader:
    """Otherwise the first resources that the node is given would wait for the imports."""

    def __init__(self, kinds: Kinds, app: Mailbox) -> None:
        self._kinds = kinds
        self._app = app
        self._tried: set[str] = set()
        self._under_way = False

    def load(self, state: State) -> bool:
        """Have the app's loop import the kinds that *state* has; return whether it still does."""
        if not self._under_way:
            few = islice(state.records.values(), _LOOKED_AT_MAX)
            names = self._kinds.unmade({record.definition.kind for record in few}) - self._tried
            if names:
                self._under_way = True
                self._app.post(self._make, names)
        return self._under_way

    def _make(self, names: set[str]) -> None:
        """Runs on the app's loop."""
        try:
            for name in sorted(names):
                # The resource that cannot be opened reports the error.
                with suppress(ConfigurationError):
                    self._kinds.get(name)
        finally:  # whatever an import raises, the node must join
            self._tried |= names
            self._under_way = False
