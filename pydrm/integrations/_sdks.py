"""The SDKs aren't dependencies of pydrm, so no installer checks their versions."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import metadata


@contextmanager
def requiring(module: str, package: str, oldest: str) -> Iterator[None]:
    """Wrap the imports that *module* needs from *package*. If that is missing or too old, say what to install."""
    remedy = f'pip install "{package}>={oldest}"'
    with suppress(metadata.PackageNotFoundError):  # a fork or a bundled copy may still provide the modules
        if _numbers(installed := metadata.version(package)) < _numbers(oldest):
            raise ImportError(f"{module} needs {package} {oldest} or newer, not {installed}: {remedy}")
    try:
        yield
    except ImportError as error:
        raise type(error)(f"{module} needs {package}: {remedy}", name=error.name) from error


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
