"""The README of `examples/linked_accounts` tells the owner of an earlier copy how to change today's code."""

import re
import textwrap

from tests.scenarios.docs.pages import ROOT

EXAMPLE = ROOT / "examples/linked_accounts"


def test_changes_for_an_earlier_copy_fit_todays_code():
    [diff] = re.findall(r"```diff\n(.*?) *```", (EXAMPLE / "README.md").read_text(), re.DOTALL)
    code = (EXAMPLE / "app.py").read_text()

    for hunk in re.split(r"(?m)^@@.*\n", textwrap.dedent(diff))[1:]:
        lines = hunk.splitlines(keepends=True)
        old, new = ("".join(line[1:] for line in lines if line[0] == sign) for sign in "-+")
        assert code.count(old) == 1, old
        code = code.replace(old, new)

    compile(code, "app.py", "exec")
    assert "link-{account}:" not in code
