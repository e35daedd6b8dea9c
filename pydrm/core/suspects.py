"""
`suspicion`: reports resources that may be crashing the processes of their holders.

`decide.placement.isolation` detects them and limits the damage. Pausing them is left to an operator.
"""

from shlex import quote

import msgspec

from pydrm.core.decide.placement.isolation import is_confirmed_suspect, suspected
from pydrm.core.state.state import State


class Suspicion(msgspec.Struct, frozen=True):
    """
    The resources suspected of crashing their holders.

    Attributes:
        resources: By id.
        times: How often their holders died right after being assigned them.
        nodes: These holders, by name.
    """

    resources: tuple[str, ...]
    times: int
    nodes: tuple[str, ...]

    def __str__(self) -> str:
        many = len(self.resources) > 1
        return (
            f"{listed(self.nodes)} died {self.times} times, each time right after they were given "
            f"{listed(self.resources)}. If {'one of these' if many else 'that'} crashes the processes, pause it: "
            f"pydrm pause {quote(self.resources[0]) if not many else 'ID'}"
        )


def suspicion(state: State) -> Suspicion | None:
    """Return the resources that are a more likely cause of crashes than their holders, if any. Thread-safe."""
    confirmed_suspects = [one for one in suspected(state) if is_confirmed_suspect(one)]
    if not confirmed_suspects:
        return None
    nodes = tuple(sorted({name for one in confirmed_suspects for name in one.nodes}))
    return Suspicion(
        tuple([one.resource for one in confirmed_suspects]), max(one.times for one in confirmed_suspects), nodes
    )


def listed(names: tuple[str, ...]) -> str:
    """Join *names* as "a, b and c"."""
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))
