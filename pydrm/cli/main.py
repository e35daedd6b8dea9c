"""`pydrm`: parses the arguments, runs the command, and turns its errors into an exit code."""

import argparse
import contextlib
import io
import logging
import os
import sys
from collections.abc import Sequence

from pydrm.cli.arguments import make_parser, run_command
from pydrm.cli.exits import Exit, Failed, exit_for
from pydrm.errors import DrmError
from pydrm.system.undocumented import provides
from pydrm.text.escaping import one_line


def main(argv: Sequence[str] | None = None) -> int:
    """
    Run the command in *argv* (default: `sys.argv[1:]`) and return its exit code.

    Raises:
        SystemExit: The arguments are invalid, or help was requested.
    """
    _prepare_streams()
    words = list(sys.argv[1:] if argv is None else argv)
    if words[:1] == ["help"]:
        # As `git help add` does.
        words = [*words[1:], "--help"]
    # For errors that occur before the command is known.
    arguments = argparse.Namespace(command="")
    try:
        try:
            arguments = make_parser(words).parse_args(words)
            if arguments.command != "run":
                logging.getLogger("pydrm").addHandler(_warnings)
                provides(argparse.ArgumentParser, "_check_value", "pydrm suggests no command after a typo")
                provides(argparse.ArgumentParser, "_get_value", "an empty path means the working directory")
            _check_watch(arguments)
            code = run_command(arguments)
        finally:
            # A full disk may only show up on flush. This includes --help, which raises SystemExit.
            sys.stdout.flush()
        return code
    except Failed as failure:
        print(f"pydrm {arguments.command}: {failure}", file=sys.stderr)
        return failure.exit
    except DrmError as error:
        # Escaped, because a node's error message may include text from a third party.
        print(f"pydrm {arguments.command}: {one_line(str(error))}", file=sys.stderr)
        return exit_for(error)
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        # The reader of our stdout has closed it.
        _drop_output()
        return Exit.FAILURE
    except OSError as error:
        # For example, stdout is redirected to a full disk.
        _drop_output()
        print(f"{f'pydrm {arguments.command}'.strip()}: {error}", file=sys.stderr)
        return Exit.FAILURE


class _Warnings(logging.Handler):
    """Prints the library's warnings to stderr. `pydrm run` sets up full logging instead."""

    def emit(self, record: logging.LogRecord) -> None:
        print(one_line(record.getMessage()), file=sys.stderr)


_warnings = _Warnings(logging.WARNING)


def _prepare_streams() -> None:
    """Make stdout and stderr escape unencodable characters, and replace closed streams with /dev/null."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        stream = getattr(sys, name)
        if stream is None:
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115 (stays open until exit)
        elif mode == "w" and isinstance(stream, io.TextIOWrapper) and stream.errors == "strict":
            stream.reconfigure(errors="backslashreplace")


def _drop_output() -> None:
    """Redirect stdout to /dev/null, so that Python's final flush does not print another error."""
    with contextlib.suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _check_watch(arguments: argparse.Namespace) -> None:
    if getattr(arguments, "watch", False) and getattr(arguments, "change", None):
        raise Failed(f"--watch only applies to listings, not to {arguments.change}", exit=Exit.USAGE)
