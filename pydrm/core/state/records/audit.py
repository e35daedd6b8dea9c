"""`AuditEntry`: the record of a forced release."""

import msgspec


class AuditEntry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A forced release: the node, the resource and the stated reason."""

    number: int
    resource: str
    slot: int
    node: str
    token: int
    reason: str

    def parts(self) -> tuple[object, ...]:
        return (self.number, self.resource, self.slot, self.node, self.token, self.reason)
