"""docs/index.md leads to every page, both in the repository and on the built site."""

import re

from tests.scenarios.docs.pages import ROOT


def test_index_links_to_every_page() -> None:
    index = (ROOT / "docs/index.md").read_text()
    pages = {path.stem for path in (ROOT / "docs").glob("*.md")} - {"index"}
    pages |= {"decisions/README", "reference/process"}
    pages |= {f"development/{path.stem}" for path in (ROOT / "docs/development").glob("*.md")}

    linked = re.findall(r"^- \[.+?\]\((.+?)\.md\)", index, re.MULTILINE)

    assert sorted(linked) == sorted(pages)
