"""Says why the cluster didn't find a resource, in the same words for the API, its HTTP routes and the command line."""

from collections.abc import Sequence


def not_found(ids: Sequence[str], *, first_exists: bool = False) -> str:
    """
    Describe the resources *ids*, which a command didn't find.

    Args:
        first_exists: Whether `get` finds the first one. Before protocol 10, the cluster overlooks a resource that was
            removed and added again, until its former holder has closed it; see decision 0013.
    """
    if not first_exists:
        return f"there is no resource {ids[0]!r}" + (f" and {len(ids) - 1} more" if ids[1:] else "")
    text = f"{ids[0]!r} was removed and added again, and its former holder is still closing it; retry shortly"
    return text + (f" ({len(ids) - 1} more not found)" if ids[1:] else "")


def not_changed(ids: Sequence[str], *, first_exists: bool) -> str:
    """
    Describe the resources *ids*, which `pause`, `resume` or `remove` has left out of its result.

    Args:
        first_exists: Whether `get` finds the first one, which is then unlisted.
    """
    if not first_exists:
        return not_found(ids)
    text = f"{ids[0]!r} stays paused, because its source no longer lists it; list it again, or add it afresh"
    return text + (f" ({len(ids) - 1} more not found)" if ids[1:] else "")
