"""Searches the objects of a node for what it still remembers."""

import gc
from collections import deque
from types import BuiltinMethodType, FunctionType, ModuleType

# These tables forget when they reach a size, or at their next use.
BOUNDED = {"Cooldowns._last", "Cooldowns._warned", "Paces._paces", "Widening._streaks"}
BOUNDED |= {"ReconnectSpread._series", "ReportQueue._batch", "Tally._counts", "TimerQueue._heap"}
BOUNDED |= {"MoveLog._quarantined", "Reporter._given_up"}


def references(root, names):
    """Yield the paths from *root* to strings and numbers with one of *names*, except in the replicated state."""
    seen, paths = {id(root)}, deque([(root, ())])
    while paths:
        one, path = paths.popleft()
        if isinstance(one, str | int) and any(name in str(one) for name in names):
            yield " > ".join([*path, str(one)])
        elif is_followed(one):
            for name, other in children(one):
                if name not in BOUNDED and (isinstance(other, str | int) or id(other) not in seen):
                    seen.add(id(other))
                    paths.append((other, (*path, name) if name else path))


def is_followed(one):
    module = type(one).__module__
    if module.startswith("pydrm."):
        return not module.startswith(("pydrm.engine", "pydrm.core.state.state", "pydrm.system.log"))
    return module in ("builtins", "collections", "functools") and not isinstance(
        one, type | ModuleType | FunctionType | BuiltinMethodType
    )


def children(one):
    kind = type(one)
    if not kind.__module__.startswith("pydrm.") or isinstance(one, tuple | dict):
        return [("", other) for other in [*gc.get_referents(one), *(one if isinstance(one, dict) else ())]]
    slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ()) if name[:2] != "__"]
    names = [*getattr(one, "__dict__", ()), *getattr(one, "__struct_fields__", ()), *slots]
    return [(f"{kind.__name__}.{name}", getattr(one, name, None)) for name in names]
