"""A source in the state machine, and the commands that it proposes."""

from pydrm.core.commands.handles import HandleRef
from pydrm.core.commands.resources import AddResources
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.responses import CommandResponse
from tests.core.build import Cluster, define

FEED = Definition("feed", "source.http", b"")


def handle(machine: Cluster, source: str = "feed") -> HandleRef:
    return HandleRef(source, 0, machine.token(source))


def bring(machine: Cluster, *ids: str, source: str = "feed", url: str = "", weight: int = 1) -> CommandResponse:
    definitions = tuple(define(id, url, weight=weight) for id in ids)
    return machine.do(AddResources(definitions, source=handle(machine, source)))
