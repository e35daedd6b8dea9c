"""
Tools for tests, for pydrm's own and for yours.
    handler_check `check_handler`: a handler of your own in many random lives of such a cluster
    fixtures      fixtures for pytest: a message, a hold, a node in memory
    simulate      many random lives of such a cluster; `python -m pydrm.testing.simulate`
    held          one handle of a kind on the real loop, without a cluster
    conformance   the tests that every kind has to pass, run with a kind of your own
    processes     a cluster of `pydrm run` processes on loopback: start, kill, freeze, stop, partition
    links         TCP links between nodes that can be cut, both ways or one way
    third_party   a websocket server that writes a diary of its connections
    witness       that server in a process of its own, and its diary read from outside
    diary         what the diary shows: gaps, overlaps, moves, loads, tokens
    ports         free ports on loopback
    demo          `pydrm demo`

These three names are imported when they are first asked for (PEP 562): the other tools need no Raft engine.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pydrm.testing.handler_check import check_handler
    from pydrm.testing.simulation.cluster import SimulatedCluster
    from pydrm.testing.simulation.host import SimHost

__all__ = ["SimHost", "SimulatedCluster", "check_handler"]

_HOMES = {
    "SimHost": "pydrm.testing.simulation.host",
    "SimulatedCluster": "pydrm.testing.simulation.cluster",
    "check_handler": "pydrm.testing.handler_check",
}


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    return getattr(import_module(_HOMES[name]), name)
