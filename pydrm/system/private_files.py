"""
The files that a definition can never make this process read: keys, admin tokens, the Raft state and the environment.

Definitions name both a file and the host that it is sent to, so these files would let anyone who may add resources
become a node or an administrator. The list is shared by all nodes of the process, because any of them could read them.
"""

import contextlib
import os
import re
from pathlib import Path

# What `engine.disk` and `UpgradeFile` write. The app may keep other files in the same directory. Linux appends
# " (deleted)" to the path of an open file that has been removed.
_DATA_FILE = re.compile(
    r"(lock|identity\.json|upgrade\.json|journal-\d{20}|snapshot-\d{20}-\d+)(\.new)?( \(deleted\))?"
)

# Where an identical replica keeps the files that it had before a fresh start.
_ARCHIVES = "former*/"

# proc(5), wherever it is mounted.
_PROCESS_FILE = re.compile(r"/\d+/(environ|mem)\Z")

_files: dict[Path, str] = {}
_data_dirs: set[Path] = set()


def protect(**files: Path | None) -> None:
    """Protect *files* until the process exits, even if they are replaced. Each keyword names the file in errors."""
    _files.update({path.absolute(): name for name, path in files.items() if path is not None})


def protect_data_dir(directory: Path) -> None:
    """Protect the files that a node writes to *directory*, until the process exits."""
    _data_dirs.add(directory.absolute())


def private_problem(path: str | Path, descriptor: int | None = None) -> str:
    """
    Return why *path* must never be read for a definition, or "". Sees through symbolic and hard links. May block.

    Args:
        descriptor: *path*, already open. This file is then checked, even if a link has changed in the meantime.
    """
    try:
        status = os.stat(path if descriptor is None else descriptor)
    except OSError, ValueError:
        return ""  # the caller cannot read it either, and reports that
    real = os.path.realpath(path)
    if descriptor is not None:
        with contextlib.suppress(OSError):
            real = os.readlink(f"/proc/self/fd/{descriptor}")
    what = _described(Path(real), status)
    return f"may never be read: it is {what}" if what else ""


def _described(real: Path, status: os.stat_result) -> str:
    if status.st_size == 0 and _PROCESS_FILE.search(str(real)):
        return "the environment or memory of a process"
    # Iterate over copies, because another thread may add to them.
    for file, name in _files.copy().items():
        if _is_same(file, status):
            return f"the node's {name}"
    if status.st_nlink > 1 or _DATA_FILE.fullmatch(real.name.lower()):
        for directory in _data_dirs.copy():
            if any(_is_data_file(folder, real, status) for folder in (directory, *directory.glob(_ARCHIVES))):
                return "one of the node's own files in data_dir"
    return ""


def _is_data_file(directory: Path, real: Path, status: os.stat_result) -> bool:
    with contextlib.suppress(OSError):
        # Check the name first, because the node renames and deletes its files at any time.
        if _DATA_FILE.fullmatch(real.name.lower()) and _is_same(real.parent, directory.stat()):
            return True
        return any(_DATA_FILE.fullmatch(file.name) and _is_same(file, status) for file in directory.iterdir())
    return False


def _is_same(path: Path, status: os.stat_result) -> bool:
    try:
        return os.path.samestat(path.stat(), status)
    except OSError:
        return False
