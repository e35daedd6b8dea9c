"""
`Index`: the assignments by incarnation, node, lot and group, as placement needs them.

Assignments of one lot are alike for placement: they have the same weight, and need the same of a node. Where resources
are to be apart there may be thousands of lots. So those that are alike but for that are in one pool as well.

The index follows from the assignments and their definitions, and is never stored. So each order in it must follow from
the records, too: handles are in the order of their tokens and waiting assignments in the order of their tickets, which
both come from one counter. Therefore a replica that read a snapshot decides like one that replayed the log.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping
from heapq import merge
from typing import TypeVar

from msgspec.structs import replace

from pydrm.core.state.records.assignments import Assignment, Holder, Phase
from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.state.records.requirements import Requirements
from pydrm.core.tables.cached_filter import CachedFilter
from pydrm.core.tables.queue import Queue

K = TypeVar("K", bound=Hashable)
T = TypeVar("T")

Lot = tuple[int, Requirements]  # (weight, needs)


class Index:
    """
    The assignments in the orders that placement needs.

    Attributes:
        handles: For each incarnation, the assignments that it may have a handle for, by token.
        settled: For each node and lot, the resources that stay there unless they are moved, by token.
        movable: For each node and lot, how many of these may be moved to any other node; zeros are left out.
        pools, movable_pools: As `settled` and `movable`, for the resources that are to be apart from some. Each key is
            a lot without `apart`.
        load: The summed weight of the settled assignments of each node; nodes without any are left out.
        moving: For each lot without `apart`, the number of assignments that are being released and have no target yet.
        waiting: The assignments that wait for a holder, by their needs, and then by ticket.
        dead: Incarnations that ended while they had handles.
        groups: For each group, how many handles each node may have for its resources; nodes without any are left out.
        permits: For each group, how many of its connections are granted.
        permits_at: The same for each (group, node).
        companions: Which resources are to be apart, and where they are.
        placeable: Finds the needs in `waiting` that some node has; see `Candidates.placeable`.
        misplaced: Finds the (node, lot) in `settled` whose needs the node lacks; see `evening_out`.
        touched: Groups whose numbers in `groups` may have changed. The reader empties it.
    """

    def __init__(self) -> None:
        self.handles: dict[Incarnation, Queue[Assignment]] = {}
        self.settled: dict[str, dict[Lot, Queue[str]]] = {}
        self.movable: dict[str, dict[Lot, int]] = {}
        self.pools: dict[str, dict[Lot, Queue[str]]] = {}
        self.movable_pools: dict[str, dict[Lot, int]] = {}
        self.load: dict[str, int] = {}
        self.moving: dict[Lot, int] = {}
        self.waiting: dict[Requirements, Queue[Assignment]] = {}
        self.dead: dict[Incarnation, None] = {}
        self.groups: dict[str, dict[str, int]] = {}
        self.permits: dict[str, int] = {}
        self.permits_at: dict[tuple[str, str], int] = {}
        self.touched: dict[str, None] = {}
        self.companions = AntiAffinity()
        self.placeable: CachedFilter[Requirements] = CachedFilter()
        self.misplaced: CachedFilter[tuple[str, Lot]] = CachedFilter()

    @property
    def numbers_count(self) -> int:
        """How many tokens and tickets there are. Each belongs to one holder or to one waiting assignment."""
        return sum(map(len, self.waiting.values())) + sum(map(len, self.handles.values()))

    def lines(self, node: str) -> list[tuple[Lot, Queue[str]]]:
        """The resources that stay on *node*, in few queues: by their lot, or by their pool."""
        lots = [(lot, queue) for lot, queue in self.settled.get(node, {}).items() if not lot[1].apart]
        return [*lots, *self.pools.get(node, {}).items()]

    def movable_lines(self, node: str) -> list[tuple[Lot, Queue[str], bool]]:
        """Those of `lines` in which some may be moved to any other node, and whether it is a pool."""
        lots = [(lot, self.settled[node][lot], False) for lot in self.movable.get(node, ()) if not lot[1].apart]
        return [*lots, *((pool, self.pools[node][pool], True) for pool in self.movable_pools.get(node, ()))]

    def newest_first(self, lines: Iterable[tuple[Lot, Queue[str]]]) -> Iterator[str]:
        """The resources of *lines*: the lightest first, and of equals the newest token first."""
        by_weight: defaultdict[int, list[Queue[str]]] = defaultdict(list)
        for lot, queue in lines:
            by_weight[lot[0]].append(queue)
        for _, queues in sorted(by_weight.items(), key=_number):
            if len(queues) == 1:
                yield from queues[0].newest_first()
            else:
                newest_first = merge(*(queue.newest_items() for queue in queues), key=_number, reverse=True)
                yield from (resource for _, resource in newest_first)

    def refresh(self, old: Assignment, new: Assignment) -> bool:
        """Put *new* in the place of *old* if they differ in nothing that is counted; return whether that was so."""
        if not _differ_in_nothing_counted(old, new):
            return False
        self._put_handles(new)
        return True

    def update(self, old: Assignment | None, new: Assignment | None, needs: Requirements) -> None:
        """
        Follow one assignment from *old* to *new*; None is an assignment that does not exist.

        Args:
            needs: Those of its definition. If they change, call `sort_anew` before.
        """
        if old is not None and new is not None and _have_same_holders(old, new):
            self._put_handles(new)
            self._update_lots(old, new, needs)
            return
        self._update_handles(old, new)
        if old is None and new is not None:
            self._enter(new, settled_on(new), (new.weight, needs))
        else:
            self._update_lots(old, new, needs)

        # Most are of no group.
        if old is not None and _has_part(old):
            self._count_part(old, -1)
        if new is not None and _has_part(new):
            self._count_part(new, +1)

    def sort_anew(self, assignment: Assignment, before: Requirements, needs: Requirements) -> None:
        """Note that the definition of *assignment* has other needs than *before*."""
        self._update_lots(assignment, None, before)
        self._update_lots(None, assignment, needs)

    def queues(self) -> list[Queue[Assignment] | Queue[str]]:
        settled = [queue for lots in (*self.settled.values(), *self.pools.values()) for queue in lots.values()]
        return [*self.waiting.values(), *self.handles.values(), *settled]

    def ended(self, incarnation: Incarnation) -> None:
        """Note that the incarnation is dead, if it had handles: `placement.reclaim` takes those assignments from it."""
        if incarnation in self.handles:
            self.dead[incarnation] = None

    def _put_handles(self, new: Assignment) -> None:
        """Put *new* in the place of an assignment with the same tokens."""
        for holder in new.holders():
            self.handles[holder.node, holder.incarnation].put(holder.token, new)

    def _update_handles(self, old: Assignment | None, new: Assignment | None) -> None:
        if new is None:
            for holder in old.holders() if old else ():
                self._drop_handle(holder)
            return
        after = new.holders()
        if old is not None:
            tokens = [holder.token for holder in after]
            for holder in old.holders():
                if holder.token not in tokens:
                    self._drop_handle(holder)
        for holder in after:
            incarnation = (holder.node, holder.incarnation)
            queue = self.handles.get(incarnation)
            if queue is None:
                queue = self.handles[incarnation] = Queue()
            queue.put(holder.token, new)

    def _drop_handle(self, holder: Holder) -> None:
        incarnation = (holder.node, holder.incarnation)
        self.handles[incarnation].drop(holder.token)
        if not self.handles[incarnation]:
            del self.handles[incarnation]
            self.dead.pop(incarnation, None)

    def _count_part(self, assignment: Assignment, difference: int) -> None:
        for holder in assignment.holders():
            if assignment.group:
                nodes = self.groups.setdefault(assignment.group, {})
                self.touched[assignment.group] = None
                _count(nodes, holder.node, difference)
                if not nodes:
                    del self.groups[assignment.group]
            if holder.permit:
                _count(self.permits, holder.permit, difference)
                _count(self.permits_at, (holder.permit, holder.node), difference)

    def _update_lots(self, old: Assignment | None, new: Assignment | None, needs: Requirements) -> None:
        left = settled_on(old) if old is not None else None
        taken = settled_on(new) if new is not None else None
        stays = left is not None and taken is not None and left.token == taken.token
        if old is not None and not (stays and new is not None and old.weight == new.weight):
            self._leave(old, left, (old.weight, needs))
            stays = False
        if new is not None and not stays:
            self._enter(new, taken, (new.weight, needs))
        elif old is not None and new is not None and is_movable(old) is not is_movable(new):
            assert taken is not None
            self._count_movable(taken.node, (new.weight, needs), +1 if is_movable(new) else -1)

    def _leave(self, assignment: Assignment, settled: Holder | None, lot: Lot) -> None:
        if settled is not None:
            node = settled.node
            lots = self.settled[node]
            if _drop(lots, lot, settled.token):
                self.misplaced.drop((node, lot))
            if not lots:
                del self.settled[node]
            _count(self.load, node, -assignment.weight)
            if lot[1].apart:
                self.companions.count(lot[1].apart, node, -1)
                _drop(self.pools[node], _pool_of(lot), settled.token)
                if not self.pools[node]:
                    del self.pools[node]
            if is_movable(assignment):
                self._count_movable(node, lot, -1)
        elif assignment.phase is Phase.WAITING:
            if _drop(self.waiting, lot[1], assignment.ticket):
                self.placeable.drop(lot[1])
        elif assignment.phase is Phase.RELEASING:
            _count(self.moving, _pool_of(lot), -1)

    def _enter(self, assignment: Assignment, settled: Holder | None, lot: Lot) -> None:
        if settled is not None:
            node = settled.node
            lots = self.settled.get(node)
            if lots is None:
                lots = self.settled[node] = {}
            if _put(lots, lot, settled.token, assignment.resource):
                self.misplaced.note((node, lot))
            _count(self.load, node, +assignment.weight)
            if lot[1].apart:
                self.companions.count(lot[1].apart, node, +1)
                _put(self.pools.setdefault(node, {}), _pool_of(lot), settled.token, assignment.resource)
            if is_movable(assignment):
                self._count_movable(node, lot, +1)
        elif assignment.phase is Phase.WAITING:
            if _put(self.waiting, lot[1], assignment.ticket, assignment):
                self.placeable.note(lot[1])
        elif assignment.phase is Phase.RELEASING:
            _count(self.moving, _pool_of(lot), +1)

    def _count_movable(self, node: str, lot: Lot, difference: int) -> None:
        _count_at(self.movable, node, lot, difference)
        if lot[1].apart:
            _count_at(self.movable_pools, node, _pool_of(lot), difference)


def _have_same_holders(old: Assignment, new: Assignment) -> bool:
    """Whether the same handles count for the same group, as when a move begins."""
    return (
        old.holder is new.holder and old.target is new.target and (old.excluded, old.group) == (new.excluded, new.group)
    )


def _differ_in_nothing_counted(old: Assignment, new: Assignment) -> bool:
    """
    Whether only fields differ that the index does not count.

    That is so when a holder reports its condition, which happens each time a resource is opened.
    """
    before, after = old.holder, new.holder
    return (
        before is not None
        and after is not None
        and before.token == after.token
        and (before.node, before.incarnation) == (after.node, after.incarnation)
        and before.permit == after.permit
        and old.phase is new.phase
        and old.target is new.target
        and old.excluded is new.excluded
        and old.failed is new.failed
        and old.previous == new.previous
        and old.weight == new.weight
        and old.group == new.group
    )


def is_movable(assignment: Assignment) -> bool:
    """Whether any node may get it: it is held, nobody took it by force or moved it by hand, and no node gave it up."""
    held = assignment.phase is Phase.HELD and assignment.holder is not None
    return held and not assignment.excluded and not assignment.failed and not assignment.previous


def settled_on(assignment: Assignment) -> Holder | None:
    """The holder that will keep the assignment if nothing more is decided."""
    if assignment.phase is Phase.HELD:
        return assignment.holder
    if assignment.phase in (Phase.OPENING, Phase.RELEASING):
        return assignment.target
    return None


def _has_part(assignment: Assignment) -> bool:
    """
    Whether the numbers of a group may depend on it.

    An assignment without a group may still have a permit, of the group that its former definition named.
    """
    if assignment.group or assignment.excluded or assignment.target is not None:
        return True
    return assignment.holder is not None and assignment.holder.permit != ""


def _pool_of(lot: Lot) -> Lot:
    return (lot[0], replace(lot[1], apart="")) if lot[1].apart else lot


def _number(item: tuple[int, object]) -> int:
    return item[0]


def _put(queues: dict[K, Queue[T]], key: K, number: int, item: T) -> bool:
    """Put *item* into the queue of *key*; returns whether that is a new one."""
    queue = queues.get(key)
    is_new = queue is None
    if queue is None:
        queue = queues[key] = Queue()
    queue.put(number, item)
    return is_new


def _drop(queues: dict[K, Queue[T]], key: K, number: int) -> bool:
    """Drop an item from the queue of *key*; returns whether it was the last one, with which the queue goes."""
    queue = queues[key]
    queue.drop(number)
    if queue:
        return False
    del queues[key]
    return True


def _count(counts: dict[K, int], key: K, difference: int) -> None:
    total = counts.get(key, 0) + difference
    if total:
        counts[key] = total
    else:
        del counts[key]


def _count_at(nodes: dict[str, dict[Lot, int]], node: str, lot: Lot, difference: int) -> None:
    lots = nodes.get(node)
    if lots is None:
        lots = nodes[node] = {}
    _count(lots, lot, difference)
    if not lots:
        del nodes[node]


class AntiAffinity:
    """
    Belongs to the index, and follows from the assignments. For the thread that writes the state.

    Attributes:
        counts: For each name in `apart`, how many resources stay on each node; zeros are left out.
    """

    def __init__(self) -> None:
        self.counts: dict[str, dict[str, int]] = {}
        self._crowded: CachedFilter[str] = CachedFilter()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AntiAffinity) and self.counts == other.counts

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return repr(self.counts)

    def count(self, name: str, node: str, difference: int) -> None:
        nodes = self.counts.setdefault(name, {})
        total = nodes.get(node, 0) + difference
        if total:
            nodes[node] = total
        else:
            del nodes[node]
        if nodes:
            self._crowded.note(name)
        else:
            del self.counts[name]
            self._crowded.drop(name)

    def crowded(self, places: Mapping[str, str]) -> list[str]:
        """
        The names of `apart` of which one place has at least two more resources than another, sorted.

        Args:
            places: The place of each node that may be given resources.
        """

        def is_crowded(name: str) -> bool:
            counts = self.by_place(name, places).values()
            return bool(counts) and max(counts) - min(counts) > 1

        return sorted(self._crowded.passing(self.counts, is_crowded, dict(places)))

    def by_place(self, name: str, places: Mapping[str, str]) -> Counter[str]:
        """How many each place has, also those that have none. Call it on any thread."""
        counts = Counter(dict.fromkeys(places.values(), 0))
        for node, count in dict(self.counts.get(name, {})).items():
            if node in places:
                counts[places[node]] += count
        return counts
