"""
`require`: ends a benchmark at once if a package or a program is missing.

An import at the top of a script fails at once by itself. But a child process that lacks a package only leaves its
parent waiting, so a benchmark's `main` names what its children need before it starts them.
"""

import shutil
import sys
from collections.abc import Iterable
from importlib.util import find_spec


def require(*packages: str, programs: Iterable[str] = ()) -> None:
    """Exit with a message that names everything that is missing. *packages* are the names to import."""
    if absent := missing(*packages, programs=programs):
        print(f"this benchmark needs {absent}", file=sys.stderr)
        sys.exit(2)  # 1 means that a figure has missed its target


def missing(*packages: str, programs: Iterable[str] = ()) -> str:
    """Describe the *packages* and *programs* that are not installed, or return "" if all are."""
    absent = [f"the package {name} (pip install {name})" for name in packages if find_spec(name) is None]
    absent += [f"the program {name}" for name in programs if shutil.which(name) is None]
    return " and ".join(absent)
