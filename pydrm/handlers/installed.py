"""
Loads kinds from installed packages, through the "pydrm.kinds" entry point group.

    [project.entry-points."pydrm.kinds"]
    mqtt = "my_package.mqtt:Mqtt"

The name is that of the kind. The object may be anything that `ResourceManager.handler` takes. It is loaded when the
first resource of that kind appears, so a package that is installed but not used costs nothing. Source: the entry points
specification of packaging.python.org.
"""

from functools import cache
from importlib.metadata import entry_points

from pydrm.agent.handles.interface.kind import Kind
from pydrm.errors import ConfigurationError
from pydrm.system.clock import Clock, Random
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

GROUP = "pydrm.kinds"


@cache
def installed_names() -> frozenset[str]:
    """Return the names of all installed kinds. The first call takes a few milliseconds, and its result is cached."""
    return frozenset(point.name for point in entry_points(group=GROUP))


def installed_kind(name: str, *, clock: Clock, random: Random) -> Kind | None:
    """
    Load the kind *name* from an installed package. Return None if no package provides it.

    Raises:
        ConfigurationError: Several packages provide it, or it cannot be loaded or is invalid.
    """
    found = [point for point in entry_points(group=GROUP) if point.name == name]
    if not found:
        return None
    from pydrm.handlers.custom import kind_of

    if len(found) > 1:
        packages = " and ".join(sorted(point.dist.name if point.dist else point.value for point in found))
        raise ConfigurationError(
            f"{name!r} is defined by {packages}: uninstall all but one, or register one with `handler`", field="kind"
        )
    try:
        kind = kind_of(name, found[0].load(), clock=clock, random=random)
    except ConfigurationError:
        raise
    except Exception as error:
        # Loading runs the package's code. A broken package must only affect resources of this kind.
        message = f"{name!r} cannot be loaded from {found[0].value}: {type(error).__name__}: {error}"
        raise ConfigurationError(message, field="kind") from error
    logger.info("kind %r comes from %s", name, found[0].value, extra=event("kind.loaded"))
    return kind
