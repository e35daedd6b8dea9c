"""
`entry_points`: what installed packages bring for pydrm.

Asking `importlib.metadata` costs a node a tenth of its start, and most apps have no such package. So the files that it
would read are searched for the name of the group first.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import PathFinder
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint


def entry_points(group: str) -> tuple[EntryPoint, ...]:
    """Return the entry points of *group* of all packages that can be imported now."""
    if not _may_exist(group):
        return ()
    from importlib import metadata

    return tuple(metadata.entry_points(group=group))


def _may_exist(group: str) -> bool:
    if any(hasattr(finder, "find_distributions") and finder is not PathFinder for finder in sys.meta_path):
        return True
    try:
        return any(group.encode() in content for place in sys.path for content in _files_in(place or "."))
    except OSError:
        # Such as a zip file, or a file that may not be read.
        return True


def _files_in(place: str) -> list[bytes]:
    """Return the contents of the files with the entry points of the packages in the directory *place*."""
    found = []
    try:
        names = os.listdir(place)
    except FileNotFoundError:
        return []
    for name in names:
        # ".dist-info", ".egg-info" and, in an egg, "EGG-INFO".
        if name.lower().endswith("-info"):
            try:
                with open(os.path.join(place, name, "entry_points.txt"), "rb") as file:
                    found.append(file.read())
            except (FileNotFoundError, NotADirectoryError):
                continue
    return found
