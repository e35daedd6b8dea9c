"""Runs the beginner pages command by command, and checks that every documented command exists."""

import contextlib
import io
import json
import re
import shlex
import time
from collections.abc import Iterator
from pathlib import Path

from pydrm.cli.arguments import make_parser
from tests.scenarios.docs.pages import ROOT, blocks
from tests.scenarios.docs.terminal import PATIENCE_S, Terminal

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


def test_install_commands_quote_their_extras() -> None:
    """zsh treats unquoted brackets as a glob, and fails with "no matches found"."""
    texts = [path.read_text() for path in [*PAGES, *(ROOT / "pydrm").rglob("*.py")]]

    quotes = {quote for text in texts for quote in re.findall(r"pip install (?:--\S+ )?(.?)pydrm\[", text)}

    assert quotes == {"'"}


def test_every_documented_command_parses() -> None:
    """In a sentence its arguments may be left out."""
    found = list(commands())
    refused = {(place, command): said for place, command in found if (said := rejection(command))}

    assert len(found) > 100
    left_out = ("arguments are required", "expected one argument")
    assert {call: said for call, said in refused.items() if not any(text in said for text in left_out)} == {}


def rejection(command: str) -> str:
    """Return the usage error of `pydrm` for these arguments, or "" if they are valid."""
    # In a table: `[--id ID]`, `WEBHOOK ...`, `bash|zsh`.
    words = shlex.split(re.sub(r"[][]|\.\.\.|\\?\|\S+", "", command.replace("--replicas N", "--replicas 3")))
    said = io.StringIO()
    with contextlib.redirect_stderr(said), contextlib.suppress(SystemExit):
        make_parser(words).parse_args(words)
    return said.getvalue()


def test_web_service_tutorial_shows_a_takeover(tmp_path: Path) -> None:
    with Terminal("docs/start.md", tmp_path) as terminal:
        terminal.follow()
        wait_for_holders(terminal, {"a", "b", "c"})
        terminal.wait_for("btc message")

        terminal.kill("PYDRM_NODE=c")

        wait_for_holders(terminal, {"a", "b"})


def test_database_tutorial_follows_the_table_and_survives_a_crash(tmp_path: Path) -> None:
    # Not every machine has the sqlite3 command.
    sqlite3 = "python -c 'import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])'"
    page = tmp_path / "tutorial.md"
    page.write_text((ROOT / "docs/sync-from-your-database.md").read_text().replace("\nsqlite3 ", f"\n{sqlite3} "))

    with Terminal(str(page), tmp_path) as terminal:
        terminal.follow(until="PYDRM_NODE=dev")
        wait_for_holders(terminal, {"dev"}, "accounts ann bob cat dan eve")
        terminal.follow(until="pydrm refresh")
        terminal.wait_for("fay message")
        terminal.follow(until="pydrm refresh")
        wait_for_holders(terminal, {"dev"}, "accounts bob cat dan eve fay")
        terminal.kill("PYDRM_NODE=dev")
        terminal.follow()
        wait_for_holders(terminal, {"a", "b", "c"}, "accounts bob cat dan eve fay")

        terminal.kill("PYDRM_NODE=c")

        wait_for_holders(terminal, {"a", "b"}, "accounts bob cat dan eve fay")


def test_documented_single_node_setup_works(tmp_path: Path) -> None:
    with Terminal("docs/web-apps.md", tmp_path) as terminal:
        terminal.follow(until="PYDRM_CLUSTER=orders PYDRM_NODE=dev")
        terminal.wait_for("Application startup complete")


def wait_for_holders(terminal: Terminal, wanted: set[str], ids: str = "btc eth xrp") -> None:
    """Return when exactly the resources *ids* are open, and held by the nodes *wanted*."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        seen = json.loads(terminal.run("pydrm resources --json --state open"))
        if {row["id"] for row in seen} == set(ids.split()) and {row["holder"] for row in seen} == wanted:
            return
        assert time.monotonic() < deadline_s, seen
        time.sleep(0.2)
