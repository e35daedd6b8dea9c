"""
Includes the files of examples/linked_accounts in their tutorial: `python -m tests.scenarios.docs.included` rewrites its
blocks.

A Sphinx directive would only work on the site, and not in the repository or in `pydrm docs`. The block below a heading
gets the section of app.py that begins with `# --- HEADING`, and the SQL block gets schema.sql.
"""

import re

from tests.scenarios.docs.pages import FENCE, INCLUDING_PAGE, ROOT

EXAMPLE = ROOT / "examples/linked_accounts"


def sections() -> dict[str, str]:
    """Return the code of each section of app.py, by its heading."""
    _, *parts = re.split(r"(?m)^# --- (.+)\n", (EXAMPLE / "app.py").read_text())
    return {heading: code.strip() + "\n" for heading, code in zip(parts[::2], parts[1::2], strict=True)}


def renewed(page: str) -> str:
    """Return *page* with the example's current code."""

    def fill(block: re.Match[str]) -> str:
        language, code = block.groups()
        if language == "python":
            heading = re.findall(r"(?m)^## (.+)", page[: block.start()])[-1]
            code = sections()[heading]
        elif language == "sql":
            code = (EXAMPLE / "schema.sql").read_text()
        return f"```{language}\n{code}```"

    return FENCE.sub(fill, page)


if __name__ == "__main__":
    INCLUDING_PAGE.write_text(renewed(INCLUDING_PAGE.read_text()))
