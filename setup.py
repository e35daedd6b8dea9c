"""Builds the package. Its settings are in setup.cfg; here is only the copy of the pages in docs that it carries."""

from pathlib import Path
from shutil import copyfile

from setuptools import setup
from setuptools.command.build_py import build_py

ROOT = Path(__file__).parent


class BuildWithPages(build_py):
    """Puts the pages beside the code, where `pydrm docs` finds them."""

    def run(self) -> None:
        super().run()
        if self.editable_mode:
            return  # the command reads those in the clone
        for page in (ROOT / "docs").rglob("*.md"):
            copy = Path(self.build_lib) / "pydrm" / page.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            # In the repository, changes.md only links to the changelog.
            copyfile(ROOT / "CHANGELOG.md" if page.name == "changes.md" else page, copy)


setup(cmdclass={"build_py": BuildWithPages})
