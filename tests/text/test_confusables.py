import pytest

from pydrm.text.confusables import lookalike_warning


@pytest.mark.parametrize(
    ("id", "other"),
    [
        ("btc", "btc "),
        (" btc", "btc"),
        ("café", "cafe\u0301"),  # as macOS writes the names of files
        ("cafe\u0301", "café"),
        ("\uff22\uff34\uff23", "BTC"),  # full width
        ("b\u200dtc", "btc"),
    ],
)
def test_confusable_ids_get_a_warning(id: str, other: str) -> None:
    assert lookalike_warning(id, {other}.__contains__) == f"{id!r} and {other!r} look alike but are different resources"


def test_distinct_ids_get_no_warning() -> None:
    assert lookalike_warning("btc", {"btc", "BTC", "btc2"}.__contains__) == ""
