"""The programs and the root file system that `prepare.sh` makes, in the directory PYDRM_PLATFORMS_DIR."""

import os
import shutil
import sys
from pathlib import Path
from typing import NoReturn

import pytest

__all__ = ["missing", "prepared"]


def prepared(*tools: str) -> Path:
    """Return the directory. Skip the test unless this machine can run engines in namespaces, and has *tools*."""
    directory = os.environ.get("PYDRM_PLATFORMS_DIR")
    if not directory or not Path(directory, "base.tar").exists():
        missing("PYDRM_PLATFORMS_DIR must name a directory that tests/scenarios/platforms/prepare.sh has made")
    if sys.platform != "linux" or os.geteuid() != 0:
        missing("a private engine needs root on Linux")
    if absent := [name for name in ("ip", "nsenter", "setpriv", "unshare", *tools) if not shutil.which(name)]:
        missing(f"not installed: {', '.join(absent)}")
    return Path(directory).resolve()


def missing(why: str) -> NoReturn:
    """Skip the test, or fail it if PYDRM_PLATFORMS is "required"."""
    if os.environ.get("PYDRM_PLATFORMS") == "required":
        pytest.fail(why)
    pytest.skip(why)
