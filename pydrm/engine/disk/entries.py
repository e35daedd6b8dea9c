"""
The in-memory Raft log, starting at its base entry.

The base is the entry that a snapshot was taken after; its command is not needed any more. In a log without a snapshot
it is the very first entry, which is the same on every node. PySyncObj reads the base's index and term, and sends only
entries after it.
"""

from array import array

Command = bytes
Entry = tuple[Command, int, int]  # (command, index, term), as PySyncObj has it

FIRST_INDEX = 1

# The overhead added to each entry's size, about the memory of its objects. Replaying an entry has a fixed cost, so a
# log of many tiny entries must not count as short.
ENTRY_BYTES = 128

# The first byte of a command (pysyncobj/syncobj.py, _COMMAND_TYPE): a batch of requests, or a no-op.
REGULAR = b"\x00"
NO_OP = b"\x01"


class LogEntries:
    """
    A list of entries with contiguous indexes. Appending is cheap; truncation and compaction are linear in the entries
    involved.

    Attributes:
        kept: The base and the entries after it; empty until there is a first entry.
    """

    def __init__(self, base: tuple[int, int], following: list[Entry]) -> None:
        """
        Args:
            base: (index, term), or (0, 0) if *following* begins with the very first entry.
            following: The entries after the base. The list is used, not copied.
        """
        self.kept = following
        if base != (0, 0):
            following.insert(0, (NO_OP, *base))
        # The running total of sizes up to each entry. Where it starts does not matter: only differences are used.
        self._bytes_up_to = array("Q")
        for command, _, _ in following:
            self._measure(command)

    @property
    def base(self) -> tuple[int, int]:
        """(index, term) of the base; (0, 0) if the log is empty."""
        return self.kept[0][1:] if self.kept else (0, 0)

    @property
    def last(self) -> tuple[int, int]:
        """(index, term) of the last entry; (0, 0) if the log is empty."""
        return self.kept[-1][1:] if self.kept else (0, 0)

    @property
    def bytes(self) -> int:
        """The size of all entries after the base: their commands, and `ENTRY_BYTES` for each."""
        return self.bytes_after(self.base[0])

    def bytes_after(self, index: int) -> int:
        """Return the size of all entries after *index*, or after the base if that is later."""
        position = max(index - self.base[0], 0)
        return self._bytes_up_to[-1] - self._bytes_up_to[position] if position < len(self.kept) else 0

    def has(self, index: int, term: int) -> bool:
        """Return whether the log has the entry with *index* and *term*."""
        position = index - self.base[0]
        return 0 <= position < len(self.kept) and self.kept[position][2] == term

    def append(self, command: Command, index: int, term: int) -> None:
        assert index == (self.kept[-1][1] + 1 if self.kept else FIRST_INDEX)
        self.kept.append((command, index, term))
        self._measure(command)

    def truncate(self, position: int) -> int:
        """
        Truncate the log at *position* and return the first removed index. The base is committed and never removed.
        """
        assert position > 0
        index = self.kept[position][1]
        del self.kept[position:]
        del self._bytes_up_to[position:]
        return index

    def forget_before(self, index: int) -> None:
        """Make entry *index* the base. It must be in the log."""
        position = index - self.base[0]
        assert 0 <= position < len(self.kept)
        del self.kept[:position]
        del self._bytes_up_to[:position]
        self.kept[0] = (NO_OP, *self.base)

    def replace(self, index: int, term: int) -> None:
        """Replace the log with a single base entry at *index* and *term*."""
        self.kept[:] = [(NO_OP, index, term)]
        self._bytes_up_to = array("Q", [0])

    def _measure(self, command: Command) -> None:
        before = self._bytes_up_to[-1] if self._bytes_up_to else 0
        self._bytes_up_to.append(before + ENTRY_BYTES + len(command))
