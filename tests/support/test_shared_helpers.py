"""Shared helpers are in modules named after their subject. An imported test file would be loaded twice."""

import re
from pathlib import Path

import pytest

from tests.core import build

ROOT = Path(__file__).parents[2]

# Also in strings, which tests pass to subprocesses.
IMPORT = re.compile(
    r"^ *(?:from|import) (?:tests|\.)[\w.]*?(?:\btest_|(?: import )(?:\([^)]*|.*)\btest_)", re.MULTILINE
)


def test_nothing_imports_a_test_file():
    files = [*ROOT.glob("tests/**/*.py"), *ROOT.glob("benchmarks/**/*.py")]

    assert len(files) > 500
    assert [str(file.relative_to(ROOT)) for file in files if IMPORT.search(file.read_text())] == []


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ("from tests.admin.test_server import served", True),
        ("    import tests.test_examples", True),
        ("from tests.admin import fake_manager, test_server", True),
        ("from tests.admin import (\n    fake_manager,\n    test_server,\n)", True),
        ("from .test_server import served", True),
        ("from tests.admin.requests import latest_request", False),
        ("from aiohttp.test_utils import TestClient", False),
    ],
)
def test_each_form_of_import_is_found(code, is_found):
    assert bool(IMPORT.search(code)) == is_found


def test_failed_assertion_in_a_helper_shows_its_values(monkeypatch):
    monkeypatch.setattr(build, "check", lambda state: ["a broken invariant"])

    with pytest.raises(AssertionError, match="a broken invariant"):
        build.cluster()
