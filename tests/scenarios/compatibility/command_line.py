"""The CLI surface: the commands of `pydrm` and `python -m pydrm.testing...`, and their arguments."""

import argparse
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any
from unittest.mock import patch

from pydrm.cli.main import main as pydrm
from pydrm.testing.simulate import main as simulate
from pydrm.testing.third_party import main as third_party
from tests.scenarios.compatibility.python_names import Facts, plain

Main = Callable[[list[str]], Any]

_COUNTS = {None: "required", "?": "optional", "+": "required", "*": "optional"}


def command_line_facts() -> Facts:
    # Commands have their arguments only if they are named on the command line, and none of them begins it: so all are.
    names = [name for name, _ in _commands(_parser(pydrm, []))]
    yield from _facts_of("$ pydrm", _parser(pydrm, ["", *names]))
    yield from _facts_of("$ python -m pydrm.testing.simulate", _parser(simulate, []))
    yield from _facts_of("$ python -m pydrm.testing.third_party", _parser(third_party, []))


class _Caught(BaseException):
    """Carries the parser out of a `main` that was about to use it."""


def _parser(main: Main, argv: Sequence[str]) -> argparse.ArgumentParser:
    def parse_args(parser: argparse.ArgumentParser, *_: object) -> None:
        raise _Caught(parser)

    with patch.object(argparse.ArgumentParser, "parse_args", parse_args):
        try:
            main(list(argv))
        except _Caught as caught:
            parser: argparse.ArgumentParser = caught.args[0]
            return parser
    raise AssertionError("it read its arguments without argparse")


def _commands(parser: argparse.ArgumentParser) -> Iterator[tuple[str, argparse.ArgumentParser]]:
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            yield from action.choices.items()


def _facts_of(path: str, parser: argparse.ArgumentParser, before: Mapping[str, object] = MappingProxyType({})) -> Facts:
    """*before* has the parent command's defaults, which its subcommands inherit for the same options."""
    yield path, "command"
    left_out = (argparse._SubParsersAction, argparse._HelpAction)
    actions = [action for action in parser._actions if not isinstance(action, left_out)]
    for action in actions:
        for option in action.option_strings:
            yield f"{path} {option}", _kind_of(action, before.get(action.dest))
            yield from _choices(f"{path} {option}", action)
    for position, action in enumerate(action for action in actions if not action.option_strings):
        yield f"{path} <{position}>", _COUNTS[action.nargs]  # type: ignore[index]
        yield from _choices(f"{path} <{position}>", action)
    for name, command in _commands(parser):
        yield from _facts_of(f"{path} {name}", command, {action.dest: action.default for action in actions})


def _kind_of(action: argparse.Action, before: object) -> str:
    if action.required:
        return "required"
    values = "no value" if action.nargs == 0 else "one value" if action.nargs is None else f"values {action.nargs}"
    default = action.default if action.default is not argparse.SUPPRESS else before
    return f"{values}, default {plain(default)}"


def _choices(path: str, action: argparse.Action) -> Facts:
    for choice in action.choices or ():
        yield f"{path} {choice}", "choice"
