"""
The commands that users copy from the headers in examples/deploy and from the manual.

PYDRM_EXAMPLES names another checkout to take them from, which shows whether a test finds a fault of an earlier release.
"""

import itertools
import os
import re
import textwrap
from pathlib import Path

__all__ = ["CHECKOUT", "DEPLOY", "header_commands", "manual_commands"]

CHECKOUT = Path(os.environ.get("PYDRM_EXAMPLES") or Path(__file__).parents[3]).resolve()
DEPLOY = CHECKOUT / "examples/deploy"


def header_commands(path: Path) -> list[str]:
    """Return the indented blocks in the comment at the top of a file, each as a shell script."""
    header = "".join(itertools.takewhile(lambda line: line.startswith("#"), path.read_text().splitlines(keepends=True)))
    blocks = re.findall(r"(?:^#   .*\n)+", header, re.MULTILINE)
    return [textwrap.dedent(re.sub("(?m)^#", "", block)) for block in blocks]


def manual_commands(page: str, containing: str = "") -> list[str]:
    """Return the shell blocks of a page, such as "voters.md", that have the text *containing*."""
    blocks = re.findall(r"^```sh\n(.*?)^```$", (CHECKOUT / "docs" / page).read_text(), re.DOTALL | re.MULTILINE)
    return [block for block in blocks if containing in block]
