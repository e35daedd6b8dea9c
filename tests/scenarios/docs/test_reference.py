"""The API reference lists names one by one, so a new name could be forgotten. The site's build checks its links."""

import re

import pytest

import pydrm
import pydrm.errors
import pydrm.results
from pydrm.kinds.described import CommonFields
from pydrm.kinds.sources import SourceFields
from tests.scenarios.docs.pages import ROOT

pytestmark = pytest.mark.smoke


def members_on(page: str, class_name: str) -> list[str]:
    """Return the members of a class that have an entry of their own on *page*."""
    text = (ROOT / "docs/reference" / page).read_text()
    return re.findall(rf"^(?:\.\. (?:automethod|method|attribute):: | +){class_name}\.(\w+)$", text, re.MULTILINE)


def test_each_public_member_of_the_manager_has_one_entry() -> None:
    public = [name for name in dir(pydrm.ResourceManager(cluster="docs", node="a")) if not name.startswith("_")]

    assert sorted(members_on("manager.md", "ResourceManager")) == public


@pytest.mark.parametrize("hold", [pydrm.Hold, pydrm.BlockingHold])
def test_the_overview_of_a_hold_names_each_public_member(hold: type) -> None:
    named = re.findall(r"`(\w+)[`(]", (ROOT / "docs/reference/hold.md").read_text())
    docstrings = {name: member.__doc__ for name, member in vars(hold).items() if not name.startswith("_")}
    public = {name for name, text in docstrings.items() if text and ":meta private:" not in text}

    assert "ready" in public
    assert public - set(named) == set()


def test_each_exported_name_has_an_entry() -> None:
    text = "".join(path.read_text() for path in (ROOT / "docs/reference").glob("*.md"))
    listed = re.findall(r"^\.\. auto(?:class|function):: (\w+)", text, re.MULTILINE)
    # These two modules are included whole.
    listed += [*pydrm.errors.__all__, *pydrm.results.__all__]

    assert set(pydrm.__all__) - set(listed) == set()


def test_the_simulator_has_an_entry_for_each_method_of_its_guide() -> None:
    guide = (ROOT / "docs/testing-your-handlers.md").read_text().split("## Scripted faults")[1].split("\n## ")[0]
    taught = set(re.findall(r"(?:`|cluster\.)([a-z_]+)\(", guide))
    [with_the_class] = re.findall(
        r"SimulatedCluster\n.+\n +:members: (.+)", (ROOT / "docs/reference/testing.md").read_text()
    )

    assert "third_party_refuses" in taught
    assert taught - {*members_on("testing.md", "SimulatedCluster"), *with_the_class.split(", ")} == set()


@pytest.mark.parametrize("fields", [CommonFields, SourceFields])
def test_each_common_field_is_described(fields: type) -> None:
    described = re.findall(r"(\w+)[,:]", " ".join(re.findall(r"^ +[\w, ]+:", fields.__doc__ or "", re.MULTILINE)))

    assert set(fields.__annotations__) - set(described) == set()
