"""
Traits, which nodes tell of themselves: kinds, callbacks, labels and capacity.

    Rule 1.  A node says it by a command of its own after each join, and whenever it changes.
    Rule 2.  A node that has said nothing counts as able to hold everything, but for what requires labels: while others
             have said theirs, nobody knows whether it has these.
    Rule 3.  What a node has said counts by its name, until its next process says something else. From protocol 3
             on that process gets nothing that requires labels before it has spoken: it may run somewhere else.

`candidates` draws the conclusions. All of this came with protocol 2.
"""

from __future__ import annotations

from pydrm.core.commands.nodes import Describe
from pydrm.core.decide.transitions.decision import Decision, current, refused
from pydrm.core.state.answers import Done, Reason, Refused
from pydrm.core.state.changes import Described
from pydrm.core.state.records.requirements import labels_of
from pydrm.core.state.records.traits import Traits
from pydrm.core.state.state import State

CAPACITY_MAX = 1_000_000


def decide_describe(state: State, command: Describe) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Refused):
        return Decision(node)
    if labels_of(command.labels) is None:
        return refused(Reason.INVALID, f"the labels of {command.node} are no table of short texts")
    if not 1 <= command.capacity <= CAPACITY_MAX:
        return refused(Reason.INVALID, f"the capacity of {command.node} is not from 1 to {CAPACITY_MAX} thousandths")
    traits = traits_of(command)
    if state.traits.get(command.node) == traits:
        return Decision(Done(unchanged=1))
    return Decision(Done(updated=1), (Described(traits),))


def traits_of(command: Describe) -> Traits:
    """Return the traits in *command*, as the state keeps them."""
    kinds, callbacks, hooks = [tuple(sorted({*names})) for names in (command.kinds, command.callbacks, command.hooks)]
    labels = tuple(sorted(command.labels.items()))
    return Traits(command.node, command.incarnation, kinds, callbacks, hooks, labels, command.capacity)
