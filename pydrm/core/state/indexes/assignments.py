"""
`Index`: the assignments by incarnation, node, resource class and group, as placement needs them.

Assignments in the same resource class are interchangeable for placement: they have the same weight and requirements.
With anti-affinity there may be thousands of resource classes, so resource classes that differ only in `apart` are also
grouped into a pool.

The index is derived from the assignments and their definitions, and is never stored. Its ordering must therefore be
derived from the records too: handles are ordered by token and waiting assignments by ticket, both from one counter.
This way, a replica restored from a snapshot makes the same decisions as one that replayed the log.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping
from heapq import merge

from msgspec.structs import replace

from pydrm.core.state.records.assignments import Assignment, Condition, Holder, Phase
from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.state.records.requirements import Requirements
from pydrm.core.tables.cached_filter import CachedFilter
from pydrm.core.tables.queue import Queue

ResourceClass = tuple[int, Requirements]  # (weight, requirements)

# The phase, then the holder's node, incarnation and condition. Enums are given by value, because they hash slowly.
Status = tuple[str, str, int, str]
Layout = frozenset[tuple[str, int]]  # (node, number of resources)

# Looking up a member of an enum is slower than a global, and each change needs several.
_HELD, _OPENING, _RELEASING, _WAITING = Phase.HELD, Phase.OPENING, Phase.RELEASING, Phase.WAITING
_FAILING = frozenset(condition.value for condition in (Condition.RETRYING, Condition.FAILED, Condition.STUCK))


class Index:
    """
    The assignments in the orders that placement needs.

    Attributes:
        handles: For each incarnation, the assignments that it may have a handle for, by token.
        settled: For each node and resource class, the resources that stay there unless they are moved, by token.
        movable: For each node and resource class, how many of these may be moved to any other node; zeros are omitted.
        pools, movable_pools: Like `settled` and `movable`, for resources with anti-affinity. Each key is a resource
            class without `apart`.
        load: The total weight of each node's settled assignments; nodes without any are omitted.
        kinds: For each kind, the number of settled assignments on each node; zeros are omitted. Any thread may copy it.
        moving: For each resource class without `apart`, the number of assignments that are being released and have no
            target yet.
        waiting: The assignments that wait for a holder, by requirements, then by ticket.
        statuses: The number of assignments with each status; zeros are omitted. Any thread may copy it.
        failing: The held resources that are retrying, failed or stuck. Any thread may copy it.
        given_up_at: For each node, the part of its load that some node has given up. "" has that part of `moving`.
        given_up_by: The weight of those resources, held or not, by the incarnation that first gave them up.
        dead: Incarnations that ended while they had handles.
        groups: For each group, how many handles each node may have for its resources; nodes without any are left out.
        permits: For each group, how many of its connections are granted.
        permits_at: The same for each (group, node).
        anti_affinity_peers: The anti-affinity groups and their locations.
        placeable: Finds the requirements in `waiting` that some node meets; see `Candidates.placeable`.
        misplaced: Finds the (node, resource class) in `settled` whose requirements the node doesn't meet; see
            `rebalance`.
        touched: Groups whose counts in `groups` may have changed. The reader clears it.
    """

    def __init__(self) -> None:
        self.handles: dict[Incarnation, Queue[Assignment]] = {}
        self.settled: dict[str, dict[ResourceClass, Queue[str]]] = {}
        self.movable: dict[str, dict[ResourceClass, int]] = {}
        self.pools: dict[str, dict[ResourceClass, Queue[str]]] = {}
        self.movable_pools: dict[str, dict[ResourceClass, int]] = {}
        self.load: dict[str, int] = {}
        self.kinds: dict[str, dict[str, int]] = {}
        self.moving: dict[ResourceClass, int] = {}
        self.waiting: dict[Requirements, Queue[Assignment]] = {}
        self.statuses: dict[Status, int] = {}
        self.failing: set[str] = set()
        self.given_up_at: dict[str, int] = {}
        self.given_up_by: dict[Incarnation, int] = {}
        self.dead: dict[Incarnation, None] = {}
        self.groups: dict[str, dict[str, int]] = {}
        self.permits: dict[str, int] = {}
        self.permits_at: dict[tuple[str, str], int] = {}
        self.touched: dict[str, None] = {}
        self.anti_affinity_peers = AntiAffinity()
        self.placeable: CachedFilter[Requirements] = CachedFilter()
        self.misplaced: CachedFilter[tuple[str, ResourceClass]] = CachedFilter()

    @property
    def numbers_count(self) -> int:
        """The number of tokens and tickets. Each belongs to one holder or one waiting assignment."""
        return sum(map(len, self.waiting.values())) + sum(map(len, self.handles.values()))

    def lines(self, node: str) -> list[tuple[ResourceClass, Queue[str]]]:
        """Return the queues of resources settled on *node*, one per resource class or pool."""
        classes = [
            (resource_class, queue)
            for resource_class, queue in self.settled.get(node, {}).items()
            if not resource_class[1].apart
        ]
        return [*classes, *self.pools.get(node, {}).items()]

    def movable_lines(self, node: str) -> list[tuple[ResourceClass, Queue[str], bool]]:
        """Return the `lines` that contain movable resources, each with a flag for whether it is a pool."""
        classes = [
            (resource_class, self.settled[node][resource_class], False)
            for resource_class in self.movable.get(node, ())
            if not resource_class[1].apart
        ]
        return [*classes, *((pool, self.pools[node][pool], True) for pool in self.movable_pools.get(node, ()))]

    def newest_first(self, lines: Iterable[tuple[ResourceClass, Queue[str]]]) -> Iterator[str]:
        """Yield the resources of *lines*, lightest first, breaking ties by newest token."""
        by_weight: defaultdict[int, list[Queue[str]]] = defaultdict(list)
        for resource_class, queue in lines:
            by_weight[resource_class[0]].append(queue)
        for _, queues in sorted(by_weight.items(), key=_number):
            if len(queues) == 1:
                yield from queues[0].newest_first()
            else:
                newest_first = merge(*(queue.newest_items() for queue in queues), key=_number, reverse=True)
                yield from (resource for _, resource in newest_first)

    def refresh(self, old: Assignment, new: Assignment) -> bool:
        """Replace *old* with *new* if placement is unaffected, and return whether it was replaced."""
        if not _same_indexed_fields(old, new):
            return False
        self._count_status(old, new)
        self._put_handles(new)
        return True

    def update(self, old: Assignment | None, new: Assignment | None, needs: Requirements) -> None:
        """
        Update the index for an assignment that changed from *old* to *new*. None means it doesn't exist.

        Args:
            needs: The requirements of its definition. If they change, call `reindex` first.
        """
        self._count_status(old, new)
        if old is not None and old.failed:
            self._count_given_up(old, -old.weight)
        if new is not None and new.failed:
            self._count_given_up(new, +new.weight)
        if old is not None and new is not None and _have_same_holders(old, new):
            self._put_handles(new)
            self._update_classes(old, new, needs)
            return
        self._update_handles(old, new)
        if old is None and new is not None:
            self._enter(new, settled_on(new), (new.weight, needs))
        else:
            self._update_classes(old, new, needs)

        # Most assignments have no group.
        if old is not None and _affects_group(old):
            self._count_in_group(old, -1)
        if new is not None and _affects_group(new):
            self._count_in_group(new, +1)

    def reindex(self, assignment: Assignment, before: Requirements, needs: Requirements) -> None:
        """Reindex *assignment* after its requirements changed from *before* to *needs*."""
        self._update_classes(assignment, None, before)
        self._update_classes(None, assignment, needs)

    def queues(self) -> list[Queue[Assignment] | Queue[str]]:
        settled = [queue for classes in (*self.settled.values(), *self.pools.values()) for queue in classes.values()]
        return [*self.waiting.values(), *self.handles.values(), *settled]

    def ended(self, incarnation: Incarnation) -> None:
        """Mark the incarnation as dead if it has handles, so that `placement.reclaim` takes its assignments."""
        if incarnation in self.handles:
            self.dead[incarnation] = None

    def _count_status(self, old: Assignment | None, new: Assignment | None) -> None:
        counts = self.statuses
        before = None if old is None else _status(old)
        if new is not None:
            after = _status(new)
            if after == before:
                return
            if after[3] in _FAILING and new.phase is _HELD:
                self.failing.add(new.resource)
            elif self.failing:
                self.failing.discard(new.resource)
            counts[after] = counts.get(after, 0) + 1
        elif old is not None:
            self.failing.discard(old.resource)
        # No call separates the two writes, so CPython can't switch to a reader that would see a wrong total.
        if before is not None:
            left = counts[before] = counts[before] - 1
            if not left:
                del counts[before]

    def _count_given_up(self, assignment: Assignment, difference: int) -> None:
        _count(self.given_up_by, first_to_give_up(assignment), difference)
        if (holder := settled_on(assignment)) is not None:
            _count(self.given_up_at, holder.node, difference)
        elif assignment.phase is _RELEASING:
            _count(self.given_up_at, "", difference)

    def _put_handles(self, new: Assignment) -> None:
        """Store *new* in place of the assignment with the same tokens."""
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

    def _count_in_group(self, assignment: Assignment, difference: int) -> None:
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

    def _update_classes(self, old: Assignment | None, new: Assignment | None, needs: Requirements) -> None:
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

    def _leave(self, assignment: Assignment, settled: Holder | None, resource_class: ResourceClass) -> None:
        if settled is not None:
            node = settled.node
            classes = self.settled[node]
            if _drop(classes, resource_class, settled.token):
                self.misplaced.drop((node, resource_class))
            if not classes:
                del self.settled[node]
            _count(self.load, node, -assignment.weight)
            _count_at(self.kinds, resource_class[1].kind, node, -1)
            if resource_class[1].apart:
                self.anti_affinity_peers.count(resource_class[1].apart, node, -1)
                _drop(self.pools[node], _pool_of(resource_class), settled.token)
                if not self.pools[node]:
                    del self.pools[node]
            if is_movable(assignment):
                self._count_movable(node, resource_class, -1)
        elif assignment.phase is _WAITING:
            if _drop(self.waiting, resource_class[1], assignment.ticket):
                self.placeable.drop(resource_class[1])
        elif assignment.phase is _RELEASING:
            _count(self.moving, _pool_of(resource_class), -1)

    def _enter(self, assignment: Assignment, settled: Holder | None, resource_class: ResourceClass) -> None:
        if settled is not None:
            node = settled.node
            classes = self.settled.get(node)
            if classes is None:
                classes = self.settled[node] = {}
            if _put(classes, resource_class, settled.token, assignment.resource):
                self.misplaced.record((node, resource_class))
            _count(self.load, node, +assignment.weight)
            _count_at(self.kinds, resource_class[1].kind, node, +1)
            if resource_class[1].apart:
                self.anti_affinity_peers.count(resource_class[1].apart, node, +1)
                _put(self.pools.setdefault(node, {}), _pool_of(resource_class), settled.token, assignment.resource)
            if is_movable(assignment):
                self._count_movable(node, resource_class, +1)
        elif assignment.phase is _WAITING:
            if _put(self.waiting, resource_class[1], assignment.ticket, assignment):
                self.placeable.record(resource_class[1])
        elif assignment.phase is _RELEASING:
            _count(self.moving, _pool_of(resource_class), +1)

    def _count_movable(self, node: str, resource_class: ResourceClass, difference: int) -> None:
        _count_at(self.movable, node, resource_class, difference)
        if resource_class[1].apart:
            _count_at(self.movable_pools, node, _pool_of(resource_class), difference)


def _status(assignment: Assignment) -> Status:
    holder = assignment.holder
    if holder is None:
        return (assignment.phase._value_, "", 0, "")
    return (assignment.phase._value_, holder.node, holder.incarnation, holder.condition._value_)


def _have_same_holders(old: Assignment, new: Assignment) -> bool:
    """Return whether the handles and the group are unchanged, as when a move begins."""
    return (
        old.holder is new.holder and old.target is new.target and (old.excluded, old.group) == (new.excluded, new.group)
    )


def _same_indexed_fields(old: Assignment, new: Assignment) -> bool:
    """
    Return whether the assignments differ only in fields that placement doesn't use.

    This is the case when a holder reports its condition, which happens each time a resource is opened.
    """
    before, after = old.holder, new.holder
    return (
        before is not None
        and after is not None
        and before.token == after.token
        and (before.node, before.incarnation) == (after.node, after.incarnation)
        and before.permit == after.permit
        and before.has_waiting_messages is after.has_waiting_messages
        and old.phase is new.phase
        and old.target is new.target
        and old.excluded is new.excluded
        and old.failed is new.failed
        and old.previous == new.previous
        and old.weight == new.weight
        and old.group == new.group
    )


def is_movable(assignment: Assignment) -> bool:
    """
    Return whether rebalancing may move the assignment to any node.

    It must be held, have no waiting messages, and not have been forced, moved or given up.
    """
    holder = assignment.holder
    if assignment.phase is not _HELD or holder is None or holder.has_waiting_messages:
        return False
    return not assignment.excluded and not assignment.failed and not assignment.previous


def first_to_give_up(assignment: Assignment) -> Incarnation:
    """Return where the resource was before it failed. `Assignment.failed` must not be empty."""
    node, incarnation = assignment.failed[0]
    return node, abs(incarnation)


def settled_on(assignment: Assignment) -> Holder | None:
    """Return the holder that will have the assignment once any move in progress completes."""
    if assignment.phase is _HELD:
        return assignment.holder
    if assignment.phase in (_OPENING, _RELEASING):
        return assignment.target
    return None


def _affects_group(assignment: Assignment) -> bool:
    """
    Return whether the assignment may affect the counts of a group.

    An assignment without a group may still have a permit from the group of its previous definition.
    """
    if assignment.group or assignment.excluded or assignment.target is not None:
        return True
    return assignment.holder is not None and assignment.holder.permit != ""


def _pool_of(resource_class: ResourceClass) -> ResourceClass:
    return (resource_class[0], replace(resource_class[1], apart="")) if resource_class[1].apart else resource_class


def _number(item: tuple[int, object]) -> int:
    return item[0]


def _put[K: Hashable, T](queues: dict[K, Queue[T]], key: K, number: int, item: T) -> bool:
    """Add *item* to the queue for *key*, and return whether the queue was created."""
    queue = queues.get(key)
    is_new = queue is None
    if queue is None:
        queue = queues[key] = Queue()
    queue.put(number, item)
    return is_new


def _drop[K: Hashable, T](queues: dict[K, Queue[T]], key: K, number: int) -> bool:
    """Remove an item from the queue for *key*, and return whether the queue became empty and was deleted."""
    queue = queues[key]
    queue.drop(number)
    if queue:
        return False
    del queues[key]
    return True


def _count[K: Hashable](counts: dict[K, int], key: K, difference: int) -> None:
    total = counts.get(key, 0) + difference
    if total:
        counts[key] = total
    else:
        del counts[key]


def _count_at[K: Hashable](table: dict[str, dict[K, int]], name: str, key: K, difference: int) -> None:
    counts = table.get(name)
    if counts is None:
        counts = table[name] = {}
    _count(counts, key, difference)
    if not counts:
        del table[name]


class AntiAffinity:
    """
    Per-node counts of each anti-affinity group, derived from the assignments. For the writer thread only.

    Attributes:
        counts: For each `apart` name, the number of settled resources on each node; zeros are omitted.
        layouts: The names with two or more resources, grouped by their counts. Any thread may copy it.
    """

    def __init__(self) -> None:
        self.counts: dict[str, dict[str, int]] = {}
        self.layouts: dict[Layout, set[str]] = {}
        self._crowded: CachedFilter[str] = CachedFilter()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AntiAffinity) and (self.counts, self.layouts) == (other.counts, other.layouts)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return repr((self.counts, self.layouts))

    def count(self, name: str, node: str, difference: int) -> None:
        nodes = self.counts.setdefault(name, {})
        if sum(nodes.values()) > 1:
            layout = frozenset(nodes.items())
            self.layouts[layout].remove(name)
            if not self.layouts[layout]:
                del self.layouts[layout]
        _count(nodes, node, difference)
        if sum(nodes.values()) > 1:
            self.layouts.setdefault(frozenset(nodes.items()), set()).add(name)
        if nodes:
            self._crowded.record(name)
        else:
            del self.counts[name]
            self._crowded.drop(name)

    def crowded(self, places: Mapping[str, str]) -> list[str]:
        """
        Return the sorted `apart` names for which one place has at least two more resources than another.

        Args:
            places: The place of each node that may be given resources.
        """

        def is_crowded(name: str) -> bool:
            counts = self.by_place(name, places).values()
            return bool(counts) and max(counts) - min(counts) > 1

        return sorted(self._crowded.passing(self.counts, is_crowded, dict(places)))

    def by_place(self, name: str, places: Mapping[str, str]) -> Counter[str]:
        """Return the number of resources in each place, including empty places. Thread-safe."""
        counts = Counter(dict.fromkeys(places.values(), 0))
        for node, count in dict(self.counts.get(name, {})).items():
            if node in places:
                counts[places[node]] += count
        return counts
