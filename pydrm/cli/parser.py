"""`Parser`: parses arguments, and tells people which command they may have meant."""

from __future__ import annotations

import argparse
import difflib
from collections.abc import Collection, Iterable
from typing import Any

# What other programs call these commands.
_ELSEWHERE = {
    "certificates": "certs",
    "delete": "remove",
    "events": "history",
    "failed": "webhooks failed",
    "health": "status",
    "info": "status",
    "journal": "wal",
    "limits": "budgets",
    "list": "resources",
    "log": "history",
    "logs": "history",
    "ls": "resources",
    "members": "nodes",
    "publish": "webhooks publish",
    "rebalance": "balance",
    "replay": "webhooks replay",
    "rm": "remove",
    "serve": "run",
    "show": "status",
    "start": "run",
    "validate": "check",
    "version": "--version",
    "voters": "nodes",
}

_CHOICES_NAMED = 6

# The positional arguments that are paths.
_PATHS = ("CONFIG.toml", "DATA_DIR", "FILE")


class Parser(argparse.ArgumentParser):
    """
    The parser of `pydrm` and those of its commands.

    Attributes:
        words: The command line.
        commands: The names of all commands.
    """

    words: tuple[str, ...] = ()
    commands: Collection[str] = ()

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if not isinstance(action, argparse._SubParsersAction) or value in action.choices:
            super()._check_value(action, value)
            return
        choices = list(action.choices)
        text = f"there is no command `{self.prog} {value}`"
        guess = meant(value, choices, self.words) if self.prog == "pydrm" else _alike(value, choices)
        if guess:
            text += f"; did you mean `{self.prog} {guess}`?"
        elif self.prog != "pydrm" and value in ("list", "ls", "show") and not action.required:
            text += f"; `{self.prog}` alone lists them"
        elif len(choices) <= _CHOICES_NAMED:
            text += f"; there is {', '.join(choices)}"
        else:
            text += f"; `{self.prog} --help` lists all"
        self.error(text)

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        if arg_string == "" and action.metavar in _PATHS and not action.option_strings:
            # Otherwise `pydrm recover "$DATA"` would take the working directory.
            raise argparse.ArgumentError(action, "is empty; is a variable of your shell not set?")
        return super()._get_value(action, arg_string)

    def error(self, message: str) -> Any:
        # `pydrm resources add FILE`
        if message.startswith("unrecognized arguments") and self.words[1:] and self.words[1] in self.commands:
            message += f"; did you mean `pydrm {self.words[1]}`?"
        super().error(message)


def meant(word: str, commands: Collection[str], words: tuple[str, ...] = ()) -> str:
    """Return the command that the user may have meant by *word*, the first of *words*; or ""."""
    if word.lower() in _ELSEWHERE:
        return _ELSEWHERE[word.lower()]
    if word in ("set", "add") and words[1:] and words[1] in commands:
        # `pydrm set budgets ...`
        return f"{words[1]} {word}"
    return _alike(word, commands)


def _alike(word: str, names: Iterable[str]) -> str:
    return next(iter(difflib.get_close_matches(word.lower(), list(names), n=1, cutoff=0.7)), "")
