"""`MessageChunk`: waiting messages on their way to a feed's next holder; see `decide.message_handover`."""

import msgspec

from pydrm.core.tables.table import GroupedTable, ShortTable, Table

# Roughly the memory of a record besides its data, so that the limits also bound the number of records.
_OVERHEAD_BYTES = 512


class PackedMessages(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """*count* messages, compressed in *data*, which the state machine never reads."""

    count: int
    data: bytes

    @property
    def size(self) -> int:
        """The bytes that count towards the limits."""
        return len(self.data) + _OVERHEAD_BYTES


class MessageChunk(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    Some consecutive messages of one resource. Since protocol 11.

    Attributes:
        number: Orders the chunks; from the same counter as the tokens.
        node, token: The holder that has handed them over.
        at_ms: When it did so by its own clock, in milliseconds since the epoch.
    """

    resource: str
    number: int
    node: str
    token: int
    at_ms: int
    messages: PackedMessages

    def parts(self) -> tuple[object, ...]:
        return (self.resource, self.number, self.node, self.token, self.at_ms, self.messages.count, self.messages.data)


class ChunkTable(GroupedTable[str, int, MessageChunk]):
    """
    Chunks by resource and number. A resource's chunks are in order, and are only dropped together.

    Attributes:
        size: The sum of their `PackedMessages.size`.
    """

    __slots__ = ("size",)

    def __init__(self) -> None:
        super().__init__(ShortTable)
        self.size = 0

    def put(self, group: str, key: int, record: MessageChunk) -> MessageChunk | None:
        old = super().put(group, key, record)
        self.size += record.messages.size - (old.messages.size if old is not None else 0)
        return old

    def drop_group(self, group: str) -> Table[int, MessageChunk] | None:
        dropped = super().drop_group(group)
        if dropped is not None:
            self.size -= sum(chunk.messages.size for chunk in dropped.values())
        return dropped

    def count_of(self, resource: str) -> int:
        """Return how many messages *resource* has. Thread-safe."""
        return sum(chunk.messages.count for chunk in self.of(resource))
