"""Runs the beginner pages command by command, and checks that every documented command exists."""

from __future__ import annotations

import contextlib
import io
import json
import re
import shlex
import time
from collections.abc import Iterator
from pathlib import Path

from pydrm.cli.arguments import make_parser
from tests.docs.pages import ROOT, blocks
from tests.docs.terminal import PATIENCE_S, Terminal

# The list of all commands is compared with the parser in tests/cli/test_arguments.py.
PAGES = {ROOT / "README.md", ROOT / "CHANGELOG.md", *(ROOT / "docs").rglob("*.md")} - {ROOT / "docs" / "cli.md"}


def commands() -> Iterator[tuple[str, str]]:
    """Yield each command line that begins with `pydrm`, without that word, and where it stands."""
    for path in sorted(PAGES):
        for found in re.finditer(r"`pydrm ([^`&\n]+)(?:&&[^`\n]+)?`", path.read_text()):
            yield str(path.relative_to(ROOT)), found[1]
    for block in blocks("sh"):
        for line in re.split(r"\n|&&|  #.*", block.code):
            if found := re.match(r" ?(?:\S*/)?pydrm (.+)", line):
                yield f"{block.page}:{block.line}", found[1]


def test_every_documented_command_parses() -> None:
    """In a sentence its arguments may be left out."""
    found = list(commands())
    refused = {(place, command): said for place, command in found if (said := refusal(command))}

    assert len(found) > 100
    left_out = ("arguments are required", "expected one argument")
    assert {call: said for call, said in refused.items() if not any(text in said for text in left_out)} == {}


def refusal(command: str) -> str:
    """Return the usage error of `pydrm` for these arguments, or "" if they are valid."""
    # In a table: `[--id ID]`, `WEBHOOK ...`, `bash|zsh`.
    words = shlex.split(re.sub(r"[][]|\.\.\.|\\?\|\S+", "", command.replace("--replicas N", "--replicas 3")))
    said = io.StringIO()
    with contextlib.redirect_stderr(said), contextlib.suppress(SystemExit):
        make_parser(words).parse_args(words)
    return said.getvalue()


def test_quick_start_shows_a_takeover(tmp_path: Path) -> None:
    with Terminal("docs/start.md", tmp_path) as terminal:
        terminal.follow()
        wait_for_holders(terminal, {"a", "b", "c"})
        terminal.wait_for("btc message")
        terminal.wait_for("sol message")

        terminal.kill("PYDRM_NODE=c")

        wait_for_holders(terminal, {"a", "b"})


def test_documented_single_node_setup_works(tmp_path: Path) -> None:
    with Terminal("docs/web-apps.md", tmp_path) as terminal:
        terminal.follow(until="PYDRM_CLUSTER=orders PYDRM_NODE=dev")
        terminal.wait_for("Application startup complete")


def wait_for_holders(terminal: Terminal, wanted: set[str]) -> None:
    """Return when three resources are open, and held by the nodes *wanted*."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        seen = json.loads(terminal.run("pydrm resources --json --state open"))
        if len(seen) == 3 and {row["holder"] for row in seen} == wanted:
            return
        assert time.monotonic() < deadline_s, seen
        time.sleep(0.2)
