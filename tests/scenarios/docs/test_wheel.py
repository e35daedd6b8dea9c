"""The wheel's data files, which do not depend on the Python version."""

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a clone")
def test_the_wheel_carries_the_pages_and_the_files_of_the_admin_page(
    tmp_path: Path, environment: dict[str, str]
) -> None:
    """In a copy, because setuptools keeps what it has built in the source tree."""
    subprocess.run(["git", "clone", "--quiet", "--depth", "1", f"file://{ROOT}", tmp_path / "source"], check=True)
    build = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", tmp_path, "."]
    subprocess.run(build, cwd=tmp_path / "source", env=environment, check=True)

    [wheel] = tmp_path.glob("*.whl")
    names = zipfile.ZipFile(wheel).namelist()
    pages = {f"pydrm/{page.relative_to(tmp_path / 'source')}" for page in (tmp_path / "source/docs").rglob("*.md")}

    assert {"pydrm/docs/reference/oauth.md", "pydrm/admin/page/main.js", *pages} <= set(names)
    assert zipfile.ZipFile(wheel).read("pydrm/docs/changes.md") == (tmp_path / "source/CHANGELOG.md").read_bytes()
