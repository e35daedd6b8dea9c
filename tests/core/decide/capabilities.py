"""Commands with which nodes report capabilities, and resources require them."""

from pydrm.core.codec import definition_of
from pydrm.core.commands.nodes import Describe
from pydrm.core.commands.resources import AddResources
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.responses import Done
from tests.core.timed_cluster import TimedCluster, timed_cluster

KINDS = ("mqtt", "websocket")


def describe(built: TimedCluster, *names: str, **capabilities: object) -> None:
    """Have nodes report their capabilities; by default both kinds, the callback "trades" and no labels."""
    for name in names:
        given = {"kinds": KINDS, "callbacks": ("trades",)} | capabilities
        assert isinstance(built.do(Describe(name, built.incarnation(name), **given)), Done)


def add(built: TimedCluster, *ids: str, kind: str = "websocket", weight: int = 1, **fields: object) -> None:
    resources = (Resource(id, kind=kind, weight=weight, **fields) for id in ids)
    assert isinstance(built.do(AddResources(tuple(map(definition_of, resources)))), Done)


def upgraded(*names: str) -> TimedCluster:
    """Nodes of the first release have run, and an app used a field `requires` for its own purposes."""
    built = timed_cluster(len(names), protocol=1)
    add(built, "r", requires={"plan": "gold"})
    built.restart("a")
    assert built.do(RaiseProtocol(PROTOCOL)) == Done()
    return built
