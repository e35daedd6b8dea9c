"""A stand-in for a hold, for tests of the code that connects."""

from types import SimpleNamespace

from pydrm.agent.handles.parts.attempts import Attempts
from pydrm.monitoring.meters import Meter
from pydrm.system.clock import SystemClock


def attempts():
    """Return the `_attempts` of a hold without a handle."""
    owner = SimpleNamespace(record_failure=lambda attempt, ago_s: None)
    return Attempts(owner, SystemClock(), Meter())
