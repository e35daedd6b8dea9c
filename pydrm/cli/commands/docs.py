"""`pydrm docs`: prints a page of the documentation, which the package carries."""

from __future__ import annotations

import argparse
import json
import sys

from pydrm.cli.exits import Exit, Failed
from pydrm.text import doc_pages as pages


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = "Print a page of the documentation of this version. Without PAGE: list the pages."
    parser.add_argument("page", metavar="PAGE", nargs="?", help="such as limits; errors name the page that helps")
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(arguments: argparse.Namespace) -> Exit:
    if arguments.page is None:
        names = pages.names()
        print(json.dumps(names) if arguments.json else "\n".join(names))
        return Exit.OK
    text = pages.text_of(arguments.page)
    if text is None:
        raise Failed(f"there is no page {arguments.page!r}; `pydrm docs` lists them", exit=Exit.CONFLICT)
    if arguments.json:
        print(json.dumps({"page": arguments.page, "text": text}, ensure_ascii=False))
    elif not (sys.stdout.isatty() and _print_rich(text)):
        print(text, end="")
    return Exit.OK


def _print_rich(text: str) -> bool:
    try:
        from rich.console import Console
        from rich.markdown import Markdown
    except ImportError:
        return False
    Console().print(Markdown(text, hyperlinks=False))
    return True
