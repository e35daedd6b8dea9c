"""A full-screen terminal display that quits on `q`, and helpers that make lines fit it."""

import contextlib
import os
import select
import shutil
import signal
import sys
import termios
import time
import tty
import unicodedata
from collections.abc import Callable, Iterator, Sequence

# These switch to the alternate screen, hide the cursor and turn line wrapping off; and back.
_ENTER = "\x1b[?1049h\x1b[?25l\x1b[?7l"
_LEAVE = "\x1b[?7h\x1b[?25h\x1b[?1049l"
_POLL_S = 0.1


def show_until_quit(lines: Callable[[int, int], Sequence[str]]) -> None:
    """Display `lines(width, height)` whenever it changes, until the user presses q. *lines* must not block."""
    while _show(lines):
        signal.raise_signal(signal.SIGTSTP)


def _show(lines: Callable[[int, int], Sequence[str]]) -> bool:
    """Display *lines* until the user presses q or Ctrl-Z, and restore the terminal. Return True for Ctrl-Z."""
    shown = None
    suspensions: list[int] = []
    with _keyboard() as keyboard:
        on_terminate = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
        on_suspend = signal.signal(signal.SIGTSTP, lambda number, _: suspensions.append(number))
        print(_ENTER, end="")
        try:
            while not suspensions:
                size = shutil.get_terminal_size()
                frame = (size, lines(*size))
                if frame != shown:
                    shown = frame
                    print("\x1b[H" + "\n".join(f"\x1b[2K{line}" for line in frame[1]), end="")
                    print("\n\x1b[J" if len(frame[1]) < size.lines else "", end="", flush=True)
                if keyboard is None:
                    time.sleep(_POLL_S)
                elif select.select([keyboard], [], [], _POLL_S)[0] and os.read(keyboard, 1) in (b"q", b"Q", b""):
                    return False
            return True
        finally:
            print(_LEAVE, end="", flush=True)
            signal.signal(signal.SIGTERM, on_terminate)
            signal.signal(signal.SIGTSTP, on_suspend)


@contextlib.contextmanager
def _keyboard() -> Iterator[int | None]:
    """Yield stdin's descriptor, set to deliver single keys; or None if this process can't read from a terminal."""
    try:
        descriptor = sys.stdin.fileno()
        settings = termios.tcgetattr(descriptor)
    except OSError, termios.error:
        settings = None
    if settings is None or _is_in_background(descriptor):
        yield None
        return
    tty.setcbreak(descriptor)
    try:
        yield descriptor
    finally:
        with contextlib.suppress(termios.error):  # the terminal may be gone
            termios.tcsetattr(descriptor, termios.TCSAFLUSH, settings)


def _is_in_background(descriptor: int) -> bool:
    """Return whether changing the terminal's settings would suspend this process, as under `timeout`."""
    try:
        return os.tcgetpgrp(descriptor) != os.getpgrp()
    except OSError:
        return False


def width_of(text: str) -> int:
    """Return the number of terminal cells that *text* takes."""
    if text.isascii():
        return len(text)
    return sum(0 if unicodedata.combining(one) else 1 + (unicodedata.east_asian_width(one) in "WF") for one in text)


def truncate(text: str, width: int) -> str:
    """Return *text*, shortened with an ellipsis if it is wider than *width* cells."""
    if width_of(text) <= width:
        return text
    text = text[:width]
    while text and width_of(text) >= width:
        text = text[:-1]
    return f"{text}…"
