"""Prints a listing once, or repeatedly with --watch."""

import argparse
import contextlib
import io
import sys
import time
from collections.abc import Callable

from pydrm.cli.client import client_of
from pydrm.cli.exits import Exit, Failed
from pydrm.client.client import Client
from pydrm.errors import DrmError
from pydrm.text.escaping import one_line

WATCH_S = 2.0

# Moves the cursor to the top left corner and clears the screen.
_CLEAR = "\x1b[H\x1b[2J"


def listed(arguments: argparse.Namespace, show: Callable[[Client], None], *, shows_quorum: bool = False) -> Exit:
    """
    Call *show* to print a listing to stdout. With --watch, repeat every 2 seconds until Ctrl-C.

    Without quorum the listing may be stale, so a warning goes to stderr. Set *shows_quorum* to suppress the warning if
    the listing itself reports the quorum.
    """
    client = client_of(arguments)

    def render() -> Exit:
        show(client)
        return Exit.OK

    return repeated(arguments, render, then=lambda: None if shows_quorum else warn_without_quorum(client))


def repeated(
    arguments: argparse.Namespace, render: Callable[[], Exit], *, then: Callable[[], object] = lambda: None
) -> Exit:
    """
    Call *render*, which prints to stdout, followed by *then*, which prints to stderr.

    With --watch, repeat every 2 seconds until Ctrl-C, even after errors.
    """
    if not arguments.watch:
        code = render()
        then()
        return code
    while True:
        screen, problem = _Screen(), ""
        try:
            with contextlib.redirect_stdout(screen):
                render()
        except Failed as failure:
            problem = str(failure)
        except DrmError as error:
            # The node may be back by the next refresh.
            problem = one_line(str(error))
        if screen.getvalue():
            print(f"{_CLEAR if sys.stdout.isatty() else ''}{screen.getvalue()}", flush=True)
        if problem:
            print(problem, file=sys.stderr, flush=True)
        else:
            then()
        time.sleep(WATCH_S)


class _Screen(io.StringIO):
    """Buffers output so that the screen is not blank while a request is in progress."""

    def isatty(self) -> bool:
        return sys.__stdout__ is not None and sys.__stdout__.isatty()


def warn_without_quorum(client: Client) -> None:
    """Print a warning to stderr if the node's state may be out of date."""
    with contextlib.suppress(DrmError):
        seen = client.status()
        if seen["problem"] and not seen["protocol"]["in_force"]:
            print(f"node {seen['node']} has no state yet: {one_line(seen['problem'])}", file=sys.stderr, flush=True)
        elif not (seen["has_majority"] and seen["lease"]["valid"]):
            missing = "lease" if seen["has_majority"] else "quorum"
            print(f"no {missing}: showing the last state known to node {seen['node']}", file=sys.stderr, flush=True)
