"""
Shares a node's room for pending sends from other nodes among its resources. Sans I/O.

A resource may start another send only while it uses less room than is still free. One silent customer thus takes half,
*n* of them leave 1/(n + 1), and nothing is reserved for idle resources. This is the dynamic threshold of Choudhury and
Hahne, "Dynamic queue length thresholds for shared-memory packet switches" (1998).
"""

from pydrm.engine.links.rpc import OUTSTANDING_BYTES_MAX, OUTSTANDING_MAX


class SendSlots:
    """Limits both the number of sends and their bytes."""

    def __init__(self) -> None:
        self._used: dict[str, tuple[int, int]] = {}
        self._free_slots, self._free_bytes = OUTSTANDING_MAX, OUTSTANDING_BYTES_MAX

    def take(self, resource: str, size: int) -> bool:
        """Return whether *resource* may start a send of *size* bytes. If so, call `free` afterwards."""
        slots, used_bytes = self._used.get(resource, (0, 0))
        if slots >= self._free_slots or used_bytes >= self._free_bytes:
            return False
        self._add(resource, 1, size)
        return True

    def free(self, resource: str, size: int) -> None:
        self._add(resource, -1, -size)

    def _add(self, resource: str, slots: int, size: int) -> None:
        used_slots, used_bytes = self._used.pop(resource, (0, 0))
        if used_slots + slots:
            self._used[resource] = (used_slots + slots, used_bytes + size)
        self._free_slots -= slots
        self._free_bytes -= size
