"""Durations are parsed, and a byte order mark is stripped from files, secrets, responses and bodies."""

import json
import os
from pathlib import Path
from typing import Any

import pytest

from pydrm.handlers.delivery.decoding import decoded
from pydrm.handlers.fields.secrets import read_reference
from pydrm.sources.formats.reader import read_list
from pydrm.text.parsing import duration_s, unquoted

ENCODINGS = ["utf-8", "utf-8-sig", "utf-16"]


@pytest.mark.parametrize(
    ("given", "value"), [("a\r", "a"), ('"a b"', "a b"), ("'a'\r\n", "a"), ('"', '"'), ("\"a'", "\"a'"), ("", "")]
)
def test_quotes_and_line_ends_of_an_env_file_are_removed(given: str, value: str) -> None:
    assert unquoted(given) == value


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_bom_is_stripped_from_a_secret(encoding: str, tmp_path: Path) -> None:
    path = tmp_path / "key"
    path.write_bytes("s3cret\r\n".encode(encoding))

    assert read_reference(f"file:{path}", os.environ) == "s3cret"


def test_bom_is_stripped_from_a_response() -> None:
    assert decoded('\ufeff{"price": 1}'.encode(), "json") == {"price": 1}
    assert decoded("\ufeffprice".encode(), "text") == "price"
    assert decoded("\ufeffprice".encode(), "bytes") == "\ufeffprice".encode()


@pytest.mark.parametrize("format", ["json", "toml", "yaml"])
def test_bom_is_stripped_from_a_list_file(format: str, tmp_path: Path) -> None:
    if format == "yaml":
        pytest.importorskip("yaml", reason="PyYAML is not installed (pip install 'pydrm[yaml]')")
    content: dict[str, Any] = {"json": json.dumps({"data": []}), "toml": "data = []", "yaml": "data: []"}

    assert read_list(content[format].encode("utf-8-sig"), format, ["data"]).entries == []


def test_error_names_the_bom_between_joined_files() -> None:
    joined = b"".join(f'{{"id": "{id}"}}\n'.encode("utf-8-sig") for id in ("ann", "bob"))

    with pytest.raises(ValueError, match="line 2 is not valid JSON: it has a byte order mark"):
        read_list(joined, "jsonl", ["data"])


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("10", 10), (" 500 ms ", 0.5), ("1.5h", 5400), ("1m30s", 90), ("1H 30min", 5400), ("1d1h1m1s500ms", 90_061.5)],
)
def test_duration_is_parsed(text: str, seconds: float) -> None:
    assert repr(duration_s(text)) == repr(seconds)


@pytest.mark.parametrize("text", ["", "s", "-1s", "1.s", "1 week", "1h30", "1 30ms", "1m30m", "30s1m", "1m,30s"])
def test_invalid_or_ambiguous_duration_is_rejected(text: str) -> None:
    assert duration_s(text) is None
