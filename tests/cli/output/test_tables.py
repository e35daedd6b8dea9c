import sys

import pytest

from pydrm.cli.output.tables import print_table


def test_columns_are_as_wide_as_their_longest_cell(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("id", "token"), [("a-long-id", None), ("b", 12)])

    assert capsys.readouterr().out == "ID         TOKEN\na-long-id  -\nb          12\n"


def test_empty_table_prints_only_the_header(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("id", "token"), [])

    assert capsys.readouterr().out == "ID  TOKEN\n"


def test_an_id_that_looks_like_markup_is_shown_as_it_is(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a terminal rich prints the table, and square brackets are markup for rich."""
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)

    print_table(("id",), [("[bold]btc[/bold]",)])

    assert "[bold]btc[/bold]" in capsys.readouterr().out


@pytest.mark.parametrize("width", [40, 80, 200])
def test_id_is_never_truncated(width: int, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise two resources look the same, and `pydrm remove` needs the whole id."""
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", str(width))
    ids = [f"binance-spot-btcusdt-aggtrades-eu-west-1-{which}" for which in ("primary", "secondary")]

    print_table(("id", "kind", "state", "detail"), [(id, "websocket", "retrying", "refused " * 20) for id in ids])

    printed = capsys.readouterr().out
    assert all(id in printed for id in ids)
    assert printed.split().count("refused") == 40


def test_a_cell_stays_in_its_row(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("id", "detail"), [("r1", "closed: \x1b[2J\nr2  open")])

    assert capsys.readouterr().out.splitlines()[1] == "r1  closed: \\x1b[2J r2  open"
