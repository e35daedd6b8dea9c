"""The bar is for people: it shows on a terminal only, and leaves nothing behind."""

from __future__ import annotations

import sys

import pytest

from pydrm.cli.output.progress import Progress


def test_a_terminal_shows_how_much_is_done(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)

    with Progress(10_000) as progress:
        progress.show("adding", 5_000)

    assert capsys.readouterr().err.split("\r")[1:] == [
        f"adding [{'#' * 15}{'.' * 15}] 5,000 of 10,000\x1b[K",
        "\x1b[K",
    ]


def test_nothing_shows_elsewhere(capsys: pytest.CaptureFixture[str]) -> None:
    with Progress(10_000) as progress:
        progress.show("adding", 5_000)

    assert capsys.readouterr().err == ""
