"""The pages for maintainers name files, classes and planted faults that exist."""

import re

import pytest

from tests.scenarios.docs.pages import ROOT

INTERNALS = (ROOT / "docs/development/internals.md").read_text()


@pytest.mark.parametrize(
    ("page", "folders"),
    [
        ("docs/development/internals.md", ["", "pydrm", "pydrm/agent", "pydrm/agent/handles"]),
        ("CONTRIBUTING.md", ["", "pydrm"]),
    ],
)
def test_paths_exist(page, folders):
    pattern = r"`([a-z_/]+\.py)`" if page == "CONTRIBUTING.md" else r"`([a-z_/]+(?:\.py|/))`"
    paths = set(re.findall(pattern, (ROOT / page).read_text()))

    assert len(paths) > 10
    assert {path for path in paths if not any((ROOT / folder / path).exists() for folder in folders)} == set()


def test_classes_exist():
    source = "".join(path.read_text() for path in (ROOT / "pydrm").rglob("*.py"))
    names = set(re.findall(r"`([A-Z][a-z]\w+)[`.]", INTERNALS))

    assert len(names) > 10
    assert names - set(re.findall(r"^class (\w+)", source, re.MULTILINE)) == set()


def test_planted_faults_exist():
    names = set(re.findall(r"\| `([a-z_]+)` \|$", INTERNALS, re.MULTILINE))
    plants = re.findall(r"^def (\w+)", (ROOT / "tests/scenarios/simulation/plants.py").read_text(), re.MULTILINE)

    assert names and names <= set(plants)
