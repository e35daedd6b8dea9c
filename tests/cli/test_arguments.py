"""The parser of `pydrm`, with all its commands."""

import argparse
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

import pydrm
from pydrm.cli.arguments import COMMANDS, make_parser


def parsers(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    """Yield *parser* and those of all its commands."""
    yield parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from parsers(command)


def test_each_command_can_print_its_help() -> None:
    helps = {parser.prog: parser.format_help() for parser in parsers(make_parser())}

    assert {"pydrm status", "pydrm webhooks replay", "pydrm certs init", "pydrm demo"} <= helps.keys()
    assert all(text.startswith(f"usage: {prog}") for prog, text in helps.items())


def options(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    return [action for action in parser._actions if action.option_strings and action.dest not in ("help", "version")]


def value_of(action: argparse.Action) -> list[str]:
    """Return a value for *action* that is not its default; [] for a switch."""
    if action.metavar == "FRACTION":
        return ["0.7"]
    return [] if action.nargs == 0 else [str([*action.choices][-1]) if action.choices else "7"]


def lines(parser: argparse.ArgumentParser, line: Sequence[str] = ()) -> Iterator[tuple[list[str], argparse.Action]]:
    """Yield a command line for each option in each place where a help text shows it, with the option."""
    commands = [action for action in parser._actions if isinstance(action, argparse._SubParsersAction)]
    positionals = [action for action in parser._actions if not action.option_strings and action not in commands]
    arguments = [word for action in positionals for word in value_of(action)]
    followed = [(name, command) for action in commands for name, command in action.choices.items()]
    for option in options(parser):
        given = [*line, option.option_strings[0], *value_of(option)]
        if not commands or not commands[0].required:
            required = [other for other in options(parser) if other.required and other is not option]
            others = [word for other in required for word in (other.option_strings[0], *value_of(other))]
            yield [*given, *others, *arguments], option
        for name, command in followed:
            needed = ["7" for action in command._actions if not action.option_strings]
            yield [*given, name, *needed], option
    for name, command in followed:
        yield from lines(command, [*line, name])


def test_an_option_counts_wherever_the_help_shows_it() -> None:
    """`pydrm nodes --admin STAGING remove b` must not ask the node that the environment names."""
    parser = make_parser()
    tried = list(lines(parser))

    lost = []
    for line, option in tried:
        value = getattr(parser.parse_args(line), option.dest)
        if value == option.default or value is None:
            lost.append(" ".join(line))

    assert not lost
    assert ["nodes", "--admin", "7", "remove", "7"] in [line for line, _ in tried]
    assert ["budgets", "set", "--timeout", "7", "7"] in [line for line, _ in tried]


def test_each_command_with_a_result_can_print_json() -> None:
    """`pydrm run` only logs, and has `--log-json` for that."""
    without = [
        parser.prog
        for parser in parsers(make_parser())
        if not any(isinstance(action, argparse._SubParsersAction) and action.required for action in parser._actions)
        and "--json" not in parser._option_string_actions
    ]

    assert without == ["pydrm run"]


def test_the_version_is_printed_and_importable(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        make_parser().parse_args(["--version"])

    assert (ended.value.code, capsys.readouterr().out) == (0, f"pydrm {pydrm.__version__}\n")


def test_an_option_after_the_sub_command_wins_over_the_same_one_before_it() -> None:
    arguments = make_parser().parse_args(["nodes", "--admin", "a:1", "--json", "remove", "b", "--admin", "b:1"])

    assert (arguments.admin, arguments.json, arguments.timeout) == ("b:1", True, 10.0)


def test_command_imports_no_other_command_and_no_engine() -> None:
    """`pydrm status` must start fast."""
    code = "import sys; from pydrm.cli import main; main.make_parser(['status', '--json']); print(*sys.modules)"

    printed = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout

    loaded = {name for name in printed.split() if name.split(".")[0] in ("pydrm", "attrs", "attr", "aiohttp")}
    commands = {name for name in loaded if name.startswith("pydrm.cli.commands.")}
    assert commands == {"pydrm.cli.commands.status", "pydrm.cli.commands.nodes"}
    rooms = {name.split(".")[1] for name in loaded if "." in name}
    assert rooms == {"cli", "client", "errors", "system", "text"}
    assert not loaded & {"attr", "attrs", "aiohttp"}


def test_commands_that_share_a_module_load_nothing_slow() -> None:
    """A slow import for one of them would delay all the others."""
    modules = [command.module for command in COMMANDS.values()]
    shared = [name for name, command in COMMANDS.items() if modules.count(command.module) > 1]
    code = f"import sys; from pydrm.cli import main; main.make_parser(['', *{shared}]); print(*sys.modules)"

    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()

    assert "pydrm.cli.commands.maintenance" in loaded
    assert not {"attrs", "aiohttp", "msgspec", "pydrm.core", "pydrm.results"}.intersection(loaded)


def test_docs_list_each_command_once_in_help_order() -> None:
    page = (Path(__file__).parents[2] / "docs" / "cli.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| `(pydrm [^`]+)` \|", page.partition("\n## Exit codes")[0], re.MULTILINE)
    runnable = [
        parser
        for parser in parsers(make_parser())
        if not any(isinstance(action, argparse._SubParsersAction) and action.required for action in parser._actions)
    ]

    assert [re.match(r"[a-z ]+\b(?![:.])", row)[0].strip() for row in rows] == [parser.prog for parser in runnable]
    for row, parser in zip(rows, runnable, strict=True):
        needed = [action.metavar or action.dest.upper() for action in parser._actions if action.required]
        assert set(re.findall(r"--[a-z-]+", row)) <= parser._option_string_actions.keys(), row
        assert all(str(name) in row for name in needed), (row, needed)


def test_the_help_lists_each_command_under_a_heading() -> None:
    sections = [part.splitlines() for part in make_parser(["--help"]).format_help().split("\n\n")]
    groups = {
        lines[0]: [line.split()[0] for line in lines[1:] if line[2] != " "] for lines in sections if lines[0][-1] == ":"
    }

    assert [name for names in groups.values() for name in names] == list(COMMANDS)
    assert groups["Manage resources:"][0] == "add"


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("--admin http://127.0.0.1:1 status", "options follow the command: `pydrm status --admin ...`"),
        ("--admin=http://127.0.0.1:1 status", "options follow the command: `pydrm status --admin ...`"),
        ("--json why feed", "options follow the command: `pydrm why --json ...`"),
        ("-n 5 history", "options follow the command: `pydrm history -n ...`"),
        ("-f history", "options follow the command: `pydrm history -f ...`"),
        ("--admin http://127.0.0.1:1 statsu", "options follow the command: `pydrm COMMAND --admin ...`"),
        ("statsu --json", "unknown command `pydrm statsu`; did you mean `pydrm status`?"),
        ("--json", "the following arguments are required: COMMAND"),
    ],
)
def test_option_before_the_command_is_explained(line: str, error: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        make_parser(line.split()).parse_args(line.split())

    assert capsys.readouterr().err.splitlines()[-1] == f"pydrm: error: {error}"
