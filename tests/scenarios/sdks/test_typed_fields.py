"""The typed fields of docs/wrap-an-sdk.md."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from pydrm import Resource
from tests.scenarios.docs.pages import ROOT, blocks

[CODE] = [one.code for one in blocks("python") if one.page == "docs/wrap-an-sdk.md" and "msgspec" in one.code]


def test_fields_are_converted_or_rejected_by_name():
    page: dict[str, Any] = {}
    exec(compile(CODE, "wrap-an-sdk.md", "exec", dont_inherit=True), page)

    def address_of(**fields: object) -> object:
        return page["address_of"](SimpleNamespace(resource=Resource("feed", kind="feed", **fields)))

    assert address_of(host="feed.example", tenant=7) == ("feed.example", 443)
    with pytest.raises(msgspec.ValidationError, match="port"):
        address_of(host="feed.example", port="https")


def test_mypy_accepts_the_fields(tmp_path: Path):
    (path := tmp_path / "fields.py").write_text(CODE)

    found = subprocess.run([sys.executable, "-m", "mypy", path], cwd=ROOT, capture_output=True, text=True)

    assert found.returncode == 0, found.stdout + found.stderr
