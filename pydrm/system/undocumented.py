"""
Checks for the undocumented names that pydrm uses in Python and other libraries.

setup.cfg bounds their versions, but any release may rename one. Python then raises no error if pydrm overrides it, and
an error in a protocol's callback looks like a broken connection. So each use is checked:

    without the name                                       call         result
    a guard is skipped, or the connection can't work       require_*    the version is rejected
    only an extra protection or an optimization is lost    provides     one warning

Both happen at the first use, so the node may start, and only the resources that need the library fail.

`tests/handlers/net/test_undocumented.py` lists the names, including those that need no check.
"""

import sys
from types import ModuleType

from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

_warned: set[tuple[str, str]] = set()


def require_methods(base: type, *names: str) -> None:
    """Raise ImportError unless the class *base* has the methods that pydrm overrides or calls."""
    for name in names:
        if not callable(getattr(base, name, None)):
            raise _unsupported(base, name)


def require_attributes(base: type, instance: object, *names: str) -> None:
    """Like `require_methods`, for attributes that *base* should have set on *instance*."""
    for name in names:
        if not hasattr(instance, name):
            raise _unsupported(base, name)


def provides(owner: object, name: str, otherwise: str) -> bool:
    """Return whether a library's module, class or object has *name*. If not, warn once of what happens *otherwise*."""
    if hasattr(owner, name):
        return True
    warn_missing(owner, name, otherwise)
    return False


def warn_missing(owner: object, name: str, consequence: str) -> None:
    """Warn that *owner* lacks *name*, once in this process."""
    if (name, consequence) not in _warned:
        _warned.add((name, consequence))
        logger.warning(
            "%s has no %s, so %s. Upgrade pydrm, or return to the previous version",
            *_describe(owner, name),
            consequence,
            extra=event("node.library_changed"),
        )


def _unsupported(base: type, name: str) -> ImportError:
    library, missing = _describe(base, name)
    return ImportError(
        f"{library} is not supported: it has no {missing}, which pydrm needs. Upgrade pydrm, or return to the previous "
        f"version of {library.split()[0]}"
    )


def _describe(owner: object, name: str) -> tuple[str, str]:
    """Return the library of *owner* with its version, and the qualified *name*."""
    named = owner if isinstance(owner, (type, ModuleType)) else type(owner)
    package = (named.__module__ if isinstance(named, type) else named.__name__).partition(".")[0]
    if package in sys.stdlib_module_names:
        library = f"Python {sys.version.split()[0]}"
    else:
        library = f"{package} {getattr(sys.modules.get(package), '__version__', 'of this version')}"
    return library, f"{named.__name__}.{name}"
