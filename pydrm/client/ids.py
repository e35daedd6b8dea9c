"""`id_of`: the id of a resource that an app names by its id or by its definition."""

from __future__ import annotations

from pydrm.errors import ConfigurationError

# How many ids one request has.
PART_IDS_MAX = 2000


def id_of(value: object) -> str:
    """Return *value* if it can be the id of a resource; the id of a `Resource`. Raises ConfigurationError."""
    id = getattr(value, "id", value)
    try:
        if isinstance(id, str) and id.encode():
            return id
    except UnicodeEncodeError:
        # A word of a command line that is not UTF-8.
        pass
    raise ConfigurationError(f"must be the id of a resource, not {value!r}", field="id")
