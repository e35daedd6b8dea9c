"""Earlier releases of pydrm, taken from the git history."""

import subprocess
import tarfile
from io import BytesIO
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


def unpack_release(release: str, directory: Path) -> Path:
    """Write the package of the commit *release* into *directory*, and return its path."""
    archive = subprocess.run(["git", "archive", release, "pydrm"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this copy of the repository lacks {release}")
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(directory)
    return directory / "pydrm"
