"""Prints tables, using rich if it is installed and stdout is a terminal."""

import sys
from collections.abc import Sequence

from pydrm.text.escaping import one_line

# Minimum width of the last column when its cells wrap.
LAST_WIDTH = 20
COLUMN_GAP = 2


def print_table(head: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """
    Print a table to stdout. None is shown as "-".

    Cells are never truncated. The last column wraps if it is too wide for the terminal; if there is no room to wrap it,
    lines exceed the terminal width.
    """
    texts = [["-" if cell is None else one_line(str(cell)) for cell in row] for row in rows]
    if not (sys.stdout.isatty() and _print_rich(head, texts)):
        print("\n".join(_plain(head, texts)))


def _plain(head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    lines = [[name.upper() for name in head], *rows]
    widths = [max(len(line[column]) for line in lines) for column in range(len(head))]
    return ["  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip() for line in lines]


def _print_rich(head: Sequence[str], rows: Sequence[Sequence[str]]) -> bool:
    try:
        from rich.cells import cell_len
        from rich.console import Console
        from rich.table import Table
    except ImportError:
        return False
    # An id may look like rich's markup, or like an emoji's name.
    console = Console(markup=False, emoji=False, highlight=False)
    widths = [max(map(cell_len, column)) for column in zip(head, *rows, strict=True)]
    if sum(widths[:-1]) + min(widths[-1], LAST_WIDTH) + COLUMN_GAP * (len(widths) - 1) > console.width:
        return False
    table = Table(box=None, header_style="bold", pad_edge=False)
    for name, width in zip(head[:-1], widths[:-1], strict=True):
        table.add_column(name, min_width=width)
    # "fold" wraps long words instead of truncating them with "...".
    table.add_column(head[-1], overflow="fold")
    for row in rows:
        table.add_row(*row)
    console.print(table)
    return True
