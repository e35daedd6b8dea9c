"""A byte order mark is no content: in no file, secret, answer or body."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from pydrm.handlers.delivery.decoding import decoded
from pydrm.handlers.fields.secrets import read_reference
from pydrm.sources.formats.reader import read_list
from pydrm.text.parsing import as_utf8, unquoted

ENCODINGS = ["utf-8", "utf-8-sig", "utf-16"]


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_marked_text_is_read_in_its_encoding(encoding: str) -> None:
    assert as_utf8("größe".encode(encoding)) == "größe".encode()


def test_bytes_that_only_begin_like_a_mark_stay_as_they_are() -> None:
    assert as_utf8(b"\xff\xfe\x00") == b"\xff\xfe\x00"


@pytest.mark.parametrize(
    ("given", "value"), [("a\r", "a"), ('"a b"', "a b"), ("'a'\r\n", "a"), ('"', '"'), ("\"a'", "\"a'"), ("", "")]
)
def test_quotes_and_line_ends_of_an_env_file_are_removed(given: str, value: str) -> None:
    assert unquoted(given) == value


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_secret_has_no_mark(encoding: str, tmp_path: Path) -> None:
    path = tmp_path / "key"
    path.write_bytes("s3cret\r\n".encode(encoding))

    assert read_reference(f"file:{path}", os.environ) == "s3cret"


def test_an_answer_has_no_mark() -> None:
    assert decoded('\ufeff{"price": 1}'.encode(), "json") == {"price": 1}
    assert decoded("\ufeffprice".encode(), "text") == "price"
    assert decoded("\ufeffprice".encode(), "bytes") == "\ufeffprice".encode()


@pytest.mark.parametrize("format", ["json", "toml", "yaml"])
def test_a_list_in_a_file_has_no_mark(format: str, tmp_path: Path) -> None:
    if format == "yaml":
        pytest.importorskip("yaml", reason="PyYAML is not installed (pip install pydrm[yaml])")
    content: dict[str, Any] = {"json": json.dumps({"data": []}), "toml": "data = []", "yaml": "data: []"}

    assert read_list(content[format].encode("utf-8-sig"), format, ["data"]).entries == []
