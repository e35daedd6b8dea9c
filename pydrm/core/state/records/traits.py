"""`Traits` of a node: its kinds, callbacks, labels and capacity; `TraitsTable` finds the nodes that lack some needs."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from pydrm.core.state.records.requirements import Requirements
from pydrm.core.tables.table import Table

# The capacity of a node that says none.
CAPACITY_ONE = 1000


class Traits(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A node as it has described itself.

    Attributes:
        incarnation: The one that has said it. A later one has the same traits until it says others.
        kinds, callbacks, hooks: The names that its app has registered, sorted. Hooks are those for connections.
        labels: (label, value), sorted.
        capacity: Its share of the load in proportion to other nodes, in thousandths.
    """

    node: str
    incarnation: int
    kinds: tuple[str, ...]
    callbacks: tuple[str, ...] = ()
    hooks: tuple[str, ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    capacity: int = CAPACITY_ONE

    def lacks(self, needs: Requirements) -> str:
        """Say in words which of *needs* the node lacks; "" if none."""
        if needs.kind not in self.kinds:
            return f"no handler for {needs.kind!r}"
        for name in needs.callbacks:
            if name not in self.callbacks:
                return f"no callback {name!r}"
        for name in needs.hooks:
            if name not in self.hooks:
                return f"no on_connect {name!r}"
        labels = dict(self.labels)
        for label, value in needs.labels:
            if labels.get(label) != value:
                return f"{label}={labels[label]}" if label in labels else f"no label {label}"
        return ""

    def parts(self) -> tuple[object, ...]:
        return (self.node, self.incarnation, self.kinds, self.callbacks, self.hooks, self.labels, self.capacity)


class TraitsTable(Table[str, Traits]):
    """
    The traits of nodes by name. Nodes that have said nothing are not there.

    Attributes:
        was_older: Whether nodes of the first version may have run. In their time `requires` was a field like any other.
            So labels do not count before a node has one: otherwise the upgrade would take resources from their holders.
        counts_labels: Whether a resource that requires labels needs them, by that rule.
        are_alike: Whether all nodes that are there can hold the same.
        capacities_differ: Whether some have another capacity than the usual one.
        zones: The label "zone" of each node that has one.
        revision: Another number after each change.
    """

    __slots__ = ("_lacking", "_was_older", "are_alike", "capacities_differ", "counts_labels", "revision", "zones")

    def __init__(self) -> None:
        super().__init__()
        self._was_older = False
        self.revision = 0
        self._follow()

    @property
    def was_older(self) -> bool:
        return self._was_older

    @was_older.setter
    def was_older(self, was_older: bool) -> None:
        self._was_older = was_older
        self._follow()

    def lacking(self, needs: Requirements) -> tuple[str, ...]:
        """The nodes that lack some of *needs*. Call it on any thread."""
        # Another thread may have read the table before a change. Then it notes its answer where nobody reads any more.
        known = self._lacking
        names = known.get(needs)
        if names is None:
            names = known[needs] = tuple([name for name in sorted(self) if self.lacks(name, needs)])
        return names

    def lacks(self, name: str, needs: Requirements) -> str:
        """Say in words which of *needs* a node lacks; "" if none, or if it has told no traits."""
        traits = self.get(name)
        if traits is None:
            return ""
        return traits.lacks(needs if self.counts_labels else replace(needs, labels=()))

    def put(self, key: str, record: Traits) -> Traits | None:
        old = super().put(key, record)
        self._follow()
        return old

    def drop(self, key: str) -> Traits | None:
        old = super().drop(key)
        if old is not None:
            self._follow()
        return old

    def _follow(self) -> None:
        self.revision += 1
        self.counts_labels = not self._was_older or any(each.labels for each in self.values())
        self.are_alike = len({(each.kinds, each.callbacks, each.hooks, each.labels) for each in self.values()}) < 2
        self.zones = {each.node: zone for each in self.values() if (zone := dict(each.labels).get("zone"))}
        self.capacities_differ = any(each.capacity != CAPACITY_ONE for each in self.values())
        self._lacking: dict[Requirements, tuple[str, ...]] = {}
