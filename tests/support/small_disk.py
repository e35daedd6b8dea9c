"""
Programs that see a small file system of their own, in a mount namespace of their own. Needs no root on most machines.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import PATIENCE_S

__all__ = ["run_on_small_disk"]

_ALONE = ("unshare", "--user", "--map-root-user", "--mount")
_MOUNT = 'mount -t tmpfs -o "size=$0" tmpfs "$1" && cd "$1" && shift && exec "$@"'


def run_on_small_disk(program: str, mount_point: Path, size: str) -> subprocess.CompletedProcess[str]:
    """
    Run the Python *program* in a new tmpfs; skip the test, with the reason, where none can be mounted.

    Args:
        size: As `mount` takes it. With "0" there is no limit, and statvfs(3) says that nothing is free.
    """
    command = [*_ALONE, "sh", "-c", _MOUNT, size, str(mount_point)]
    try:
        subprocess.run([*command, "true"], check=True, capture_output=True, text=True)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"cannot mount a tmpfs here: {getattr(error, 'stderr', '').strip() or error}")
    return subprocess.run(
        [*command, sys.executable, "-c", program],
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=True,
    )
