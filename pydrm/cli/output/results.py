"""Prints a node's response as JSON or as text."""

import argparse
import contextlib
import json
from collections.abc import Callable, Sequence

from pydrm.cli.exits import Exit, Failed
from pydrm.errors import DrmError
from pydrm.text.not_found import not_changed
from pydrm.text.plural import counted


def print_json(value: object) -> None:
    print(json.dumps(value, indent=2, ensure_ascii=False))


def print_result(arguments: argparse.Namespace, value: object, text: str) -> None:
    """Print *value* with --json, and otherwise *text*."""
    if arguments.json:
        print_json(value)
    else:
        print(text)


def print_count(arguments: argparse.Namespace, verb: str, count: int) -> None:
    print_result(arguments, {verb: count}, f"{verb} {counted(count, 'resource')}")


def print_done(
    arguments: argparse.Namespace, verb: str, done: Sequence[str], get: Callable[[str], object] = lambda id: None
) -> None:
    """
    Print how many resources were *verb*, such as "removed".

    Args:
        get: Returns a resource's definition or None, to explain why it wasn't found.

    Raises:
        Failed: Some of the ids in *arguments* do not exist. The command took effect for the others.
    """
    if missing := sorted(set(arguments.ids).difference(done)):
        exists = False
        # A failure of this query must not hide the command's result.
        with contextlib.suppress(DrmError):
            exists = get(missing[0]) is not None
        those = not_changed(missing, first_exists=exists)
        raise Failed(f"{those}; {counted(len(done), 'was', 'were')} {verb}", exit=Exit.CONFLICT)
    print_count(arguments, verb, len(done))
