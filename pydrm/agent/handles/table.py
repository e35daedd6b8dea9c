"""The handles of this node, by assignment and fencing token."""

from collections.abc import Iterator

from pydrm.agent.handles.handle import Handle
from pydrm.core.state.records.assignments import AssignmentKey


class HandleTable(dict[AssignmentKey, dict[int, Handle]]):
    """A handle is listed from its start until its task has finished."""

    def add(self, handle: Handle) -> None:
        self.setdefault(handle.key, {})[handle.token] = handle

    def remove(self, handle: Handle) -> None:
        handles = self[handle.key]
        del handles[handle.token]
        if not handles:
            del self[handle.key]

    def find(self, key: AssignmentKey, token: int) -> Handle | None:
        return self.get(key, {}).get(token)

    def find_valid(self, resource: str, token: int) -> Handle | None:
        handle = self.find((resource, 0), token)
        return handle if handle is not None and handle.valid else None

    def all(self) -> list[Handle]:
        return [handle for handles in self.values() for handle in handles.values()]

    def largest_backlog(self) -> int | None:
        """Return the largest `Handle.backlog`, or None if none is known. Thread-safe, and costs nothing per message."""
        backlogs = (handle.backlog for handles in list(self.values()) for handle in list(handles.values()))
        return max((backlog for backlog in backlogs if backlog is not None), default=None)

    def newest_first(self) -> Iterator[Handle]:
        return (handle for handles in reversed(self.values()) for handle in handles.values())
