"""
`PositionPath`: finds the position of a stream in a decoded message, from which the next connection goes on.
"""

from __future__ import annotations

from typing import Any

import attrs

from pydrm.core.state.records.resource import Json
from pydrm.handlers.fields.reader import InvalidField, Values


@attrs.frozen
class PositionPath:
    """
    Attributes:
        path: Names of members and numbers of items, from the outermost to the innermost.
    """

    path: tuple[str | int, ...]

    def of(self, message: Any) -> Json:
        """Return the position in *message*; None if there is none, or if it is neither a string nor a number."""
        for step in self.path:
            if isinstance(message, dict):
                message = message.get(step)
            elif (
                isinstance(message, list)
                and (number := _number(step)) is not None
                and -len(message) <= number < len(message)
            ):
                message = message[number]
            else:
                return None
        return message if isinstance(message, (str, int, float)) and not isinstance(message, bool) else None


def position_of(value: Json, values: Values) -> PositionPath | None:
    """
    Read a path such as "data.id", or ["data", "id"] if a name contains a dot. A number stands for an item of a list.

    Raises:
        InvalidField: *value* is not a path.
    """
    if value is None:
        return None
    steps = value.split(".") if isinstance(value, str) else value
    if not isinstance(steps, list) or not steps or not all(_is_step(step) for step in steps):
        raise InvalidField(f'must be a path such as "data.id", or a list of names and numbers, not {value!r}')
    return PositionPath(tuple(step if isinstance(step, (str, int)) else "" for step in steps))


def _is_step(step: Json) -> bool:
    return (isinstance(step, str) and step != "") or (isinstance(step, int) and not isinstance(step, bool))


def _number(step: str | int) -> int | None:
    if isinstance(step, int):
        return step
    return int(step) if step.removeprefix("-").isdecimal() and len(step) < 10 else None
