"""JSON as third parties send it."""

import gc
import json
import tracemalloc

import pytest

from pydrm.handlers.delivery.decoding import decoded, json_message
from pydrm.sources.formats.chunked_json import decode_json


@pytest.mark.parametrize(
    ("text", "value"),
    [
        (r'"half \ud83d"', "half \ufffd"),
        (r'{"a": "\uDE00\ud83d\ude00"}', {"a": "\ufffd\U0001f600"}),
        (r'["\ud83d\ud83d\ude00", "\\ud83d", "\\\ud83d"]', ["\ufffd\U0001f600", r"\ud83d", "\\\ufffd"]),
        (r'"\ud83d\n"', "\ufffd\n"),
    ],
)
def test_lone_surrogate_affects_only_that_character(text: str, value: object) -> None:
    assert json_message(text) == json_message(text.encode()) == decoded(text.encode(), "json") == value


@pytest.mark.parametrize("text", [r'"\ud83d', "{", "", r'"\x"', "NaN"])
def test_invalid_json_is_still_an_error(text: str) -> None:
    with pytest.raises(ValueError, match=r"JSON|truncated"):
        json_message(text)
    with pytest.raises(ValueError, match=r"JSON|truncated"):
        decoded(text.encode(), "json")


def test_valid_characters_are_preserved() -> None:
    value = {"text": '\U0001f600 \\ " \x00'}

    assert json_message(json.dumps(value)) == value


@pytest.mark.parametrize("escapes", [rb"\u4e2d\n", rb"\\", rb"\ud83d", rb"\ud83d\ude00"])
def test_invalid_json_takes_no_memory_for_each_escape(escapes: bytes) -> None:
    body = b'"' + escapes * 50_000
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match="truncated"):
            json_message(body)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < 5 * len(body)


@pytest.mark.parametrize(
    ("decode", "last"),
    [
        (json_message, b"1"),
        (json_message, rb'"\ud83d"'),
        (lambda body: decoded(body, "json"), b"1"),
        (decode_json, b"1"),
    ],
)
def test_large_json_is_decoded_without_collections(decode, last: bytes) -> None:
    body = b"[" * 10 + b"[]," * 100_000 + last + b"]" * 10
    before = gc.get_stats()[0]["collections"]

    decode(body)

    assert gc.get_stats()[0]["collections"] - before < 10
