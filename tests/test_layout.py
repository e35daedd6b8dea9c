"""No folder of the package grows into a long list of modules."""

from __future__ import annotations

from pathlib import Path

import pytest

import pydrm

PACKAGE = Path(pydrm.__file__).parent
ENTRIES_MAX = 16

# The top, whose entries the import contracts list; the CLI's commands; and packages whose module paths are released.
EXCEPTIONS = {".", "cli/commands", "admin", "testing", "testing/simulation"}

FOLDERS = sorted(path.parent.relative_to(PACKAGE).as_posix() for path in PACKAGE.rglob("__init__.py"))


@pytest.mark.parametrize("folder", [folder for folder in FOLDERS if folder not in EXCEPTIONS])
def test_a_folder_has_few_entries(folder):
    """If this fails, group the modules by topic, or merge those that have one job."""
    modules = [*(PACKAGE / folder).glob("[!_]*.py"), *(PACKAGE / folder).glob("*/__init__.py")]

    assert len(modules) <= ENTRIES_MAX
