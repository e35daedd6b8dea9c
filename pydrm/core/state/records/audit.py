"""`AuditEntry`: the record of a release by force."""

from __future__ import annotations

import msgspec


class AuditEntry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A release by force: which node lost which resource, and the reason that was given."""

    number: int
    resource: str
    slot: int
    node: str
    token: int
    reason: str

    def parts(self) -> tuple[object, ...]:
        return (self.number, self.resource, self.slot, self.node, self.token, self.reason)
