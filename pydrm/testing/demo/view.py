"""The output of the demo: a live display with rich on a terminal, and plain lines otherwise."""

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

import attrs

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.live import Live
    from rich.text import Text

__all__ = ["Picture", "PlainView", "View", "rich_view"]

COLOURS = ("cyan", "magenta", "yellow", "green", "blue", "bright_red", "bright_cyan", "bright_magenta", "bright_yellow")
CELLS_MAX = 60
BAR_CHARACTERS = 30
REFRESH_INTERVAL_S = 0.08
LINE_INTERVAL_S = 0.4


@attrs.frozen
class Picture:
    """
    The connections at one moment, as the third party sees them.

    Attributes:
        holders: For each resource, the node and fencing token of each of its connections.
        nodes: For each node, the state of its process and its number of connections.
    """

    elapsed_s: float
    holders: Sequence[tuple[str, Sequence[tuple[str, int]]]]
    nodes: Sequence[tuple[str, str, int]]


class View(Protocol):
    """Displays the demo. Not thread-safe. `show` may be called at any rate."""

    def say(self, elapsed_s: float, text: str) -> None:
        """Print a step of the demo, or its outcome."""

    def show(self, picture: Picture) -> None: ...

    def close(self) -> None:
        """Leave the last frame on the screen. Idempotent."""


class PlainView:
    """Prints a line for each step, and periodic updates while a resource has no holder or more than one."""

    def __init__(self, title: str) -> None:
        self._line = ""
        self._shown_s = -LINE_INTERVAL_S
        print(title, flush=True)

    def say(self, elapsed_s: float, text: str) -> None:
        print(f"{elapsed_s:6.2f} s  {text}", flush=True)

    def show(self, picture: Picture) -> None:
        unheld = sum(1 for _, connections in picture.holders if not connections)
        twice = sum(1 for _, connections in picture.holders if len(connections) > 1)
        if not unheld and not twice:
            return
        line = "  ".join(f"{name} {load}" for name, _, load in picture.nodes) + f"  disconnected {unheld}"
        line += f"  HELD TWICE {twice}" if twice else ""
        if line != self._line and picture.elapsed_s - self._shown_s >= LINE_INTERVAL_S:
            self._line, self._shown_s = line, picture.elapsed_s
            print(f"{picture.elapsed_s:6.2f} s    {line}", flush=True)

    def close(self) -> None:
        pass


def rich_view(title: str) -> View | None:
    """Return the live view, or None if rich is not installed."""
    try:
        from rich.console import Console
        from rich.live import Live
    except ImportError:
        return None
    console = Console()
    live = Live(console=console, auto_refresh=False)
    live.start()
    return _RichView(title, live)


class _RichView:
    def __init__(self, title: str, live: Live) -> None:
        self._title = title
        self._live = live
        self._lines: list[tuple[float, str]] = []
        self._shown_s = 0.0
        self._picture = Picture(0.0, (), ())

    def say(self, elapsed_s: float, text: str) -> None:
        self._lines.append((elapsed_s, text))
        self._refresh()

    def show(self, picture: Picture) -> None:
        self._picture = picture
        now_s = time.monotonic()
        if now_s - self._shown_s >= REFRESH_INTERVAL_S:
            self._shown_s = now_s
            self._refresh()

    def close(self) -> None:
        if self._live.is_started:
            self._refresh()
            self._live.stop()

    def _refresh(self) -> None:
        self._live.update(self._render(), refresh=True)

    def _render(self) -> RenderableType:
        from rich.columns import Columns
        from rich.console import Group
        from rich.panel import Panel
        from rich.text import Text

        colours = {name: COLOURS[index % len(COLOURS)] for index, (name, _, _) in enumerate(self._picture.nodes)}
        cells = [_cell(name, connections, colours) for name, connections in self._picture.holders[:CELLS_MAX]]
        more = len(self._picture.holders) - CELLS_MAX
        if more > 0:
            cells.append(Text(f"and {more} more", style="dim"))
        return Group(
            Text(f"\n{self._title}\n", style="bold"),
            Panel(
                Columns(cells, equal=True, padding=(0, 3)),
                title="resource, holder, fencing token",
                title_align="left",
                border_style="dim",
            ),
            *(
                _bar(name, state, load, len(self._picture.holders), colours[name])
                for name, state, load in self._picture.nodes
            ),
            Text(""),
            *(Text(f"{elapsed_s:6.2f} s  {text}") for elapsed_s, text in self._lines),
        )


def _cell(name: str, connections: Sequence[tuple[str, int]], colours: dict[str, str]) -> Text:
    from rich.text import Text

    cell = Text(f"{name:<5} ")
    if not connections:
        cell.append("no holder", style="bold white on red")
    elif len(connections) > 1:
        cell.append("TWICE " + ", ".join(node for node, _ in connections), style="bold white on red")
    else:
        [(node, token)] = connections
        cell.append(f" {node} ", style=f"bold reverse {colours.get(node, 'white')}")
        cell.append(f" #{token}", style="dim")
    return cell


def _bar(name: str, state: str, load: int, total: int, colour: str) -> Text:
    from rich.text import Text

    length = round(BAR_CHARACTERS * load / max(total, 1))
    bar = Text()
    bar.append(f"  node {name}  ", style="bold")
    bar.append(f"{state:<12}", style="green" if state == "running" else "red" if state == "killed" else "dim")
    bar.append(f"{load:>5}  ")
    bar.append("█" * length, style=colour)
    return bar
