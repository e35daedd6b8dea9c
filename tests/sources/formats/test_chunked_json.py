"""Long JSON is decoded piece by piece, with the same result."""

import json
from typing import Any

import pytest

from pydrm.sources.formats.chunked_json import UNCHUNKED_BYTES_MAX, decode_json

ENTRIES = [{"id": f"r{number}", "on": True, "rate": 1.5, "none": None} for number in range(10_000)]


@pytest.mark.parametrize("value", [ENTRIES, {"data": {"items": ENTRIES}, "next": None}, "x" * UNCHUNKED_BYTES_MAX, {}])
def test_the_result_does_not_depend_on_the_length(value: Any) -> None:
    assert decode_json(b"\n " + json.dumps(value, indent=1).encode()) == value


@pytest.mark.parametrize("end", ["", "]]", "} x"])
def test_long_text_that_is_not_json_is_refused(end: str) -> None:
    with pytest.raises(ValueError, match=r"JSON|truncated"):
        decode_json(json.dumps(ENTRIES)[:-1].encode() + end.encode())
