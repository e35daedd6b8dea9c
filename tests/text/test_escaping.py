"""Third-party text cannot inject escape sequences or lines."""

import pytest

from pydrm.text.escaping import one_line


@pytest.mark.parametrize(
    "text",
    [
        "btc",
        "",
        "café",
        "東京\u3000株",
        "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645",  # Persian, with a joiner
        "\u0d9a\u0dca\u200d\u0dbb",  # Sinhala
        "👩\u200d👩\u200d👧",
        "a\u00a0b",
        "\U0001fae8",  # unknown to Python 3.11
    ],
)
def test_printable_single_line_text_is_unchanged(text: str) -> None:
    assert one_line(text) == text


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("\x1b]0;title\x07", "\\x1b]0;title\\x07"),
        ("one\r\n  two\u2028three", "one two three"),
        ("\u202eevil", "\\u202eevil"),
        ("a\tb", "a b"),
        ("\x9b2J", "\\x9b2J"),
    ],
)
def test_terminal_control_characters_are_escaped(text: str, shown: str) -> None:
    assert one_line(text) == shown
