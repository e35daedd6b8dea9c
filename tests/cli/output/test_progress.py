"""The progress bar appears only on a terminal and is cleared afterwards."""

import sys

import pytest

from pydrm.cli.output.progress import Progress


def test_progress_is_shown_on_a_terminal(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)

    with Progress(10_000) as progress:
        progress.show("adding", 5_000)

    assert capsys.readouterr().err.split("\r")[1:] == [
        f"adding [{'#' * 15}{'.' * 15}] 5,000 of 10,000\x1b[K",
        "\x1b[K",
    ]


def test_no_progress_is_shown_without_a_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    with Progress(10_000) as progress:
        progress.show("adding", 5_000)

    assert capsys.readouterr().err == ""
