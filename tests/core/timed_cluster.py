"""`TimedCluster`: a cluster of current-version nodes whose clocks are controlled by the test."""

from msgspec.structs import replace

from pydrm.core.commands.nodes import Even, Renew
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.machine import Outcome
from pydrm.core.state.responses import Done
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, cluster, join, numbered

__all__ = ["TimedCluster", "timed_cluster"]


# Long enough that no node ends right after it was given a resource: see `decide.isolation`.
A_WHILE_MS = 20_000


class TimedCluster(Cluster):
    wall_ms = 1_000_000

    def start(self, *names: str, after_ms: int = A_WHILE_MS) -> None:
        for name in names:
            self.wall_ms += after_ms
            self.tell_time()
            number = self.state.next_incarnation
            again = join(name, nonce=f"boot-{number}", replaces=self.incarnation(name), directory=f"disk-{name}")
            assert isinstance(self.do(replace(again, protocol=PROTOCOL)), Done)
            self.tell_time()

    def restart(self, name: str) -> None:
        """Have the node hand over, and join again."""
        self.drain(name)
        self.settle()
        self.resign(name)
        self.start(name)

    def crash(self, name: str, *, after_ms: int = A_WHILE_MS) -> None:
        self.wall_ms += after_ms
        self.tell_time()
        self.expire(name)

    def release(self, *resources: str) -> Outcome:
        """Holders close their most recently assigned resources first, as instructed."""
        return super().release(*sorted(resources, key=self.token, reverse=True))

    def tell_time(self) -> None:
        for name, node in self.state.nodes.items():
            if node.is_alive:
                self.apply(Renew(name, node.incarnation, node.count + 1, LEASE_TTL_MS, self.wall_ms))

    def even(self) -> None:
        assert self.do(Even(self.state.next_incarnation - 1)) == Done()
        self.settle()


def timed_cluster(nodes: int = 3, *, resources: int = 0, protocol: int = PROTOCOL) -> TimedCluster:
    """Build a balanced cluster."""
    built = TimedCluster()
    built.state = cluster().state
    names = [voter.name for voter in VOTERS]
    built.start(*names)
    if protocol > 1:
        assert built.do(RaiseProtocol(protocol)) == Done()
    for name in names[nodes:]:
        built.resign(name)
    built.apply(add(*numbered(resources)))
    built.settle()
    if protocol > 1:
        built.even()
    return built
