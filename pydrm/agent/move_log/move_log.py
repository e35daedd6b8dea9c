"""
`MoveLog`: logs which resources this node takes over or hands over, from whom, to whom and why.

An event of many resources at once is one line with their number. So it is logged a moment later.
"""

from __future__ import annotations

from collections import deque

import msgspec

from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.agent.story")

# For how long a line waits for others like it.
_GATHER_S = 0.2

# Of many resources, so many are named.
_NAMED = 3

_WHY_LOST = {
    "failover": "whose lease was over",
    "restart": "which was started again",
    "stop": "which stops",
    "drain": "which is drained",
    "hand": "by hand",
    "balance": "so that the load is even",
    "failures": "which could not open it",
    "force": "from which it was taken by force",
    "new definition": "which had an older definition",
}

_WHY_GIVEN = {
    "stop": "this node stops",
    "drain": "this node is drained",
    "hand": "it was moved by hand",
    "balance": "the load is even now",
    "failures": "this node could not open it",
    "force": "it was taken from this node by force",
    "new definition": "it has a new definition",
}


class _Line(msgspec.Struct, frozen=True):
    """
    Attributes:
        one, many: The text, with room for an id, or for a number and some ids.
        other: The other node, if there is one.
    """

    event_name: str
    one: str
    many: str
    other: str = ""


_OPENED = _Line("resource.opened", "%s is open", "%d resources are open: %s")


class MoveLog:
    """`opened` is for the app's loop. All else is for the engine's thread."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._opened: deque[tuple[str, int]] = deque()
        self._lines: dict[_Line, list[tuple[str, int]]] = {}
        self._since = 0.0

    def opened(self, resource: str, token: int) -> None:
        """Note that this node has opened a resource."""
        self._opened.append((resource, token))

    def taken_over(self, resource: str, token: int, former: str, reason: str) -> None:
        """Note that this node has a resource that the node *former* had. `MoveTracker` has the reasons."""
        why = _WHY_LOST[reason]
        one, many = f"took %s over from {former}, {why}", f"took %d resources over from {former}, {why}: %s"
        self._note(_Line("resource.taken_over", one, many, former), resource, token)

    def handed_over(self, resource: str, token: int, next_holder: str, reason: str) -> None:
        """Note that the node *next_holder* has a resource that this one had."""
        if reason in _WHY_GIVEN:
            to = f"to {next_holder}, because {_WHY_GIVEN[reason]}"
            one, many = f"handed %s over {to}", f"handed %d resources over {to}: %s"
            self._note(_Line("resource.handed_over", one, many, next_holder), resource, token)

    def quarantined(self, resource: str, token: int, reason: str) -> None:
        """Note that no node could open a resource. Each of them has warned of its first failure."""
        text = reason.replace("%", "%%")
        line = _Line(
            "resource.quarantined",
            f"%s is in quarantine, because no node could open it: {text}",
            f"%d resources are in quarantine, because no node could open them ({text}): %s",
        )
        self._note(line, resource, token)

    def tell(self, now: float, *, at_once: bool = False) -> None:
        """Log the events that were noted, once others like them had the time to come."""
        while self._opened:
            self._note(_OPENED, *self._opened.popleft())
        if not self._lines:
            self._since = now
        elif at_once or now - self._since >= _GATHER_S:
            lines, self._lines, self._since = self._lines, {}, now
            for line, resources in lines.items():
                self._log(line, resources)

    def _note(self, line: _Line, resource: str, token: int) -> None:
        self._lines.setdefault(line, []).append((resource, token))

    def _log(self, line: _Line, resources: list[tuple[str, int]]) -> None:
        fields: dict[str, object] = {"node": self._node} | ({"other_node": line.other} if line.other else {})
        if len(resources) == 1:
            [(resource, token)] = resources
            _log.info(line.one, resource, extra=event(line.event_name, fields, resource=resource, token=token))
            return
        named = ", ".join(resource for resource, _ in resources[:_NAMED])
        more = f" and {len(resources) - _NAMED} more" if len(resources) > _NAMED else ""
        _log.info(line.many, len(resources), named + more, extra=event(line.event_name, fields, count=len(resources)))
