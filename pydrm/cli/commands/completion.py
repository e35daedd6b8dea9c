"""`pydrm completion`: prints the script by which a shell completes commands and options."""

from __future__ import annotations

import argparse
from collections.abc import Mapping

from pydrm.cli.exits import Exit, Failed
from pydrm.cli.output.results import print_json

SHELLS = ("bash", "zsh", "tcsh")

FILES = ("FILE", "CONFIG.toml")
DIRECTORIES = ("DIR", "DATA_DIR")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Print a script for your shell. In bash: pydrm completion bash > "
        "~/.local/share/bash-completion/completions/pydrm. Needs `pip install pydrm[cli]`."
    )
    parser.add_argument("shell", choices=SHELLS)
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(arguments: argparse.Namespace) -> Exit:
    script = _script(arguments.shell)
    if arguments.json:
        print_json({"shell": arguments.shell, "script": script})
    else:
        print(script)
    return Exit.OK


def _script(shell: str) -> str:
    from pydrm.cli.arguments import make_parser

    try:
        import shtab
    except ModuleNotFoundError as error:
        raise Failed("this needs the library `shtab`: pip install pydrm[cli]", exit=Exit.FAILURE) from error
    parser = make_parser()
    ways = dict.fromkeys(FILES, shtab.FILE) | dict.fromkeys(DIRECTORIES, shtab.DIRECTORY)
    _complete_paths(parser, ways)
    return str(shtab.complete(parser, shell))


def _complete_paths(parser: argparse.ArgumentParser, ways: Mapping[str, object]) -> None:
    """Have shtab complete the arguments of *parser* that are paths. Their metavar tells which these are."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                _complete_paths(command, ways)
        elif isinstance(action.metavar, str) and action.metavar in ways:
            action.complete = ways[action.metavar]  # type: ignore[attr-defined]
