"""
`census`: counts everything that a node keeps alive, by the attribute that holds it.

It knows no container by name, so it also sees new ones, and those inside asyncio, aiohttp and PySyncObj. It counts
references and characters, because a dict's size in bytes grows in steps, and a list may repeat one object.
"""

import gc
import logging
import sys
from array import array
from collections import Counter, deque
from functools import lru_cache
from itertools import pairwise
from types import CodeType, CoroutineType, FunctionType, GeneratorType, ModuleType

_TEXTS = (str, bytes, bytearray, array)
_OPAQUE = (type, ModuleType, CodeType, logging.Logger)
_ANONYMOUS = ("builtins", "collections", "functools", "_contextvars")
_CACHE = type(lru_cache(len))
_CHARACTERS_PER_REFERENCE = 8


def census(*roots):
    """Return the sizes of all that *roots* and pydrm's modules refer to. The tests' own objects are left out."""
    gc.collect()  # weak tables keep the entries of garbage until then
    sizes = Counter()
    for owner, one, references in reachable(*roots):
        sizes[owner] += len(one) // _CHARACTERS_PER_REFERENCE if isinstance(one, _TEXTS) else references
    return sizes


def growing(censuses):
    """Return the sizes of each owner that has grown from each of the *censuses* to the next."""
    series = {owner: [one[owner] for one in censuses] for owner in sorted(censuses[-1])}
    return {owner: sizes for owner, sizes in series.items() if all(old < new for old, new in pairwise(sizes))}


def reachable(*roots):
    """Yield each object with its owner, such as "Dialler._tasks", and the number of its references."""
    modules = {name: vars(module) for name, module in list(sys.modules.items()) if isinstance(module, ModuleType)}
    # The values keep temporary objects alive, so that no id is reused.
    seen = {id(one): one for one in modules.values()}
    waiting = deque(("root", root) for root in roots)
    for module, variables in sorted(modules.items()):
        if module.startswith("pydrm."):
            waiting += ((f"{module}.{name}", one) for name, one in variables.items() if name[:2] != "__")
    while waiting:
        owner, one = waiting.popleft()
        if id(one) not in seen and not isinstance(one, _OPAQUE) and not _module_of(one).startswith("tests."):
            seen[id(one)] = one
            children = _children(owner, one)
            waiting += children
            yield owner, one, len(children)


def _module_of(one):
    if isinstance(one, CoroutineType) and one.cr_frame is not None:
        return one.cr_frame.f_globals["__name__"]
    return str(one.__module__ if isinstance(one, FunctionType) else type(one).__module__)


def _children(owner, one):
    kind = type(one)
    if kind in (int, float, *_TEXTS) or (kind is _CACHE and one.cache_info().maxsize is not None):
        return []
    # The garbage collector knows neither the fields of most structs nor the keys of a dict of strings.
    if fields := getattr(kind, "__struct_fields__", ()):
        return [(owner, getattr(one, name, None)) for name in fields]
    if isinstance(one, CoroutineType | GeneratorType):
        owner = one.__qualname__
    others = [(owner, other) for other in [*gc.get_referents(one), *(one if isinstance(one, dict) else ())]]
    if kind.__module__ in _ANONYMOUS or isinstance(one, dict | tuple):
        return others
    slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ()) if name[:2] != "__"]
    attributes = {name: getattr(one, name, None) for name in slots} | getattr(one, "__dict__", {})
    return [*((f"{kind.__name__}.{name}", other) for name, other in attributes.items()), *others]
