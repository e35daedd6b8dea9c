"""Numbers in messages and events are written without an exponent."""

from decimal import Decimal

import pytest

from pydrm.text.payloads import encode_message, encode_payload, number_text


@pytest.mark.parametrize(
    ("number", "text"),
    [
        (Decimal("0.00000001"), "0.00000001"),
        (Decimal("100").normalize(), "100"),
        (Decimal("1.50"), "1.50"),
        (1e-7, "0.0000001"),
        (0.1, "0.1"),
    ],
)
def test_number_has_no_exponent(number, text):
    assert number_text(number) == text


@pytest.mark.parametrize("text", ["1E+50000000", "1E-50000000", "0E-50000000"])
def test_huge_exponent_is_not_expanded(text):
    assert number_text(Decimal(text)) == text


def test_decimal_is_sent_as_a_string_of_its_digits():
    order = {"price": Decimal("1E-8")}

    assert encode_message(order) == encode_payload(order)[0].decode() == '{"price":"0.00000001"}'
