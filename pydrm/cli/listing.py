"""`listed` and `repeated`: print a listing once or, with --watch, again and again."""

from __future__ import annotations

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

# Moves the cursor to the corner, and clears the screen from there.
_CLEAR = "\x1b[H\x1b[2J"


def listed(arguments: argparse.Namespace, show: Callable[[Client], None], *, tells_majority: bool = False) -> Exit:
    """
    Call *show*, which prints the list to stdout. With --watch, do so each 2 seconds until Ctrl-C.

    Without a majority the list may be out of date. A line on stderr tells that, unless *tells_majority*: then
    the list does.
    """
    client = client_of(arguments)

    def look() -> Exit:
        show(client)
        return Exit.OK

    return repeated(arguments, look, then=lambda: None if tells_majority else _warn_without_majority(client))


def repeated(
    arguments: argparse.Namespace, look: Callable[[], Exit], *, then: Callable[[], object] = lambda: None
) -> Exit:
    """
    Call *look*, which prints to stdout, and then *then*, which prints to stderr. With --watch, do so each 2 seconds
    until Ctrl-C, whatever fails meanwhile.
    """
    if not arguments.watch:
        code = look()
        then()
        return code
    while True:
        screen, problem = _Screen(), ""
        try:
            with contextlib.redirect_stdout(screen):
                look()
        except Failed as failure:
            problem = str(failure)
        except DrmError as error:
            # The node may be back at the next look.
            problem = one_line(str(error))
        if screen.getvalue():
            print(f"{_CLEAR if sys.stdout.isatty() else ''}{screen.getvalue()}", flush=True)
        if problem:
            print(problem, file=sys.stderr, flush=True)
        else:
            then()
        time.sleep(WATCH_S)


class _Screen(io.StringIO):
    """Collects the output, so that the screen is not empty while the node is asked."""

    def isatty(self) -> bool:
        return sys.__stdout__ is not None and sys.__stdout__.isatty()


def _warn_without_majority(client: Client) -> None:
    with contextlib.suppress(DrmError):
        seen = client.status()
        if not (seen["has_majority"] and seen["lease"]["valid"]):
            print(f"no majority answers {seen['node']}: this is what it knew last", file=sys.stderr, flush=True)
