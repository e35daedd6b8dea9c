"""A context without a handle, for tests of the code that connects or calls."""

import math
from types import SimpleNamespace

from pydrm import Resource
from pydrm.agent.handles.interface.context import HoldContext, HoldServices
from pydrm.agent.lease.lease import Lease
from pydrm.system.clock import SystemClock


class LenientFence:
    """Notes the sockets and the running calls, and never shuts a socket down."""

    def __init__(self):
        self.sockets = []
        self.calls = 0

    def register(self, token, incarnation, sock):
        self.sockets.append(sock)
        return True

    def called(self, token, resource):
        self.calls += 1

    def returned(self, token):
        self.calls -= 1


def lone_context(*, valid=True, clock=None):
    """Return the context of "r1" on node "a", under token 7. Its `services.fence` is a `LenientFence`."""
    lease = Lease()
    lease.incarnation, lease.deadline = 1, math.inf if valid else -math.inf
    services = HoldServices("a", lease, LenientFence(), clock or SystemClock())
    owner = SimpleNamespace(record_failure=lambda attempt, ago_s: None)
    return HoldContext(Resource("r1", kind="held"), 7, 1, services, owner)
