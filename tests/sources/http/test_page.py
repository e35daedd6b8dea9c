"""Formats, encodings and redirects of an HTTP source."""

import asyncio
from typing import Any

import pytest
from aiohttp import web

from pydrm import FileSource, HttpSource
from pydrm.errors import Temporary
from pydrm.handlers.fields.reader import FieldReader
from pydrm.handlers.http.response import HttpResponse
from pydrm.sources.fetching import NO_SECRETS
from pydrm.sources.http.page import read_page
from pydrm.sources.http.request import HttpRequest
from tests.handlers.http_server import says, site
from tests.sources.build import detail, ids, manager
from tests.support.waiting import until

CSV = "id\né\n".encode()
JSON = '[{"id": "é"}]'.encode()


def entries(path: str, content_type: str, body: bytes, fields: dict[str, Any]) -> list[Any]:
    url = f"https://lists.example/{path}"
    request = HttpRequest.read(FieldReader(HttpSource("feed", url=url, **fields)))
    return read_page(request, HttpResponse(200, {"Content-Type": content_type}, body), url, NO_SECRETS)[1]


@pytest.mark.parametrize(
    ("path", "content_type", "body", "fields"),
    [
        ("", "text/csv; charset=ISO-8859-1", CSV, {}),
        ("", "text/csv", b"id\n\xe9", {"encoding": "windows-1252"}),
        ("", "text/tab-separated-values", CSV.decode().encode("utf-16"), {}),
        ("", "text/html", b"id\n\x82", {"format": "csv", "encoding": "cp850"}),
        ("", "application/x-ndjson", JSON[1:-1], {}),
        ("", "application/yaml", "data:\n- id: é".encode(), {}),
        ("a.toml?v=1.2", "text/plain", '[[data]]\nid = "é"'.encode(), {}),
        ("a.csv", "text/csv", JSON, {}),
        ("", "", b'[{"id": "\xe9"}]', {"encoding": "latin-1"}),
    ],
)
def test_formats_and_encodings(path: str, content_type: str, body: bytes, fields: dict[str, Any]) -> None:
    if "yaml" in content_type:
        pytest.importorskip("yaml", reason="PyYAML is not installed (pip install 'pydrm[yaml]')")

    assert entries(path, content_type, body, fields) == [{"id": "é"}]


@pytest.mark.parametrize(
    ("content_type", "body", "fields", "problem"),
    [
        ("text/plain", CSV, {}, "invalid JSON.*set `format`"),
        ("text/csv", b"id\n\xe9", {}, "line 2 is not UTF-8.*`encoding`"),
        ("text/csv", b"", {}, "it is empty"),
        ("text/html", b"<html>\nid\nSign in", {"format": "csv"}, "a web page instead of csv"),
        ("text/csv", CSV, {"next": "more"}, "`next` cannot be found"),
    ],
)
def test_unusable_response(content_type: str, body: bytes, fields: dict[str, Any], problem: str) -> None:
    with pytest.raises(Temporary, match=problem):
        entries("", content_type, body, fields)


def test_published_spreadsheet_is_fetched_without_credentials() -> None:
    async def scenario() -> None:
        async with site() as sheets, site() as content, manager() as drm:
            sheets.answer = says(b"", 307, Location=f"{content.url}export")
            content.answer = says(b"id,kind\r\na,idle", Content_Type="text/csv")
            fields: Any = {"url": sheets.url, "headers": {"X-Key": "hunter2"}}
            await drm.add(HttpSource("feed", **fields))
            await until(lambda: "set follow_redirects" in detail(drm))
            assert not content.asked

            await drm.add(HttpSource("feed", follow_redirects=True, **fields))

            await until(lambda: ids(drm) == ["a"])
            assert "X-Key" in sheets.asked[-1].headers
            assert "X-Key" not in content.asked[0].headers

    asyncio.run(scenario())


def test_next_page_is_relative_to_the_redirect_target() -> None:
    pages = {
        "/": says(b"", 301, Location="/v2/one"),
        "/v2/one": says(b"id\na", Link='<two>; rel="next"'),
        "/v2/two": says(b"id\nb"),
    }

    async def response(request: web.Request) -> web.StreamResponse:
        return await pages[request.path](request)

    async def scenario() -> None:
        async with site() as at, manager() as drm:
            at.answer = response
            await drm.add(
                HttpSource("feed", url=at.url, format="csv", follow_redirects=True, defaults={"kind": "idle"})
            )

            await until(lambda: ids(drm) == ["a", "b"])

    asyncio.run(scenario())


def test_list_that_is_not_utf_8_needs_an_encoding_whatever_its_label() -> None:
    """Servers put this label on anything. As in browsers, the encoding of that name is windows-1252."""
    id, label = "O\u2019Brien", "text/csv; charset=ISO-8859-1"
    body = f"id\n{id}".encode("cp1252")

    with pytest.raises(Temporary, match=r"line 2 is not UTF-8.*set `encoding`"):
        entries("", label, body, {})
    assert entries("", label, body, {"encoding": "ISO-8859-1"}) == [{"id": id}]


@pytest.mark.parametrize(("body", "warns"), [(CSV, True), (b"id\n\xe9", False), (b"id\ne", False)])
def test_utf_8_read_as_another_encoding_causes_a_warning(body: bytes, warns: bool, tmp_path: Any) -> None:
    async def scenario() -> None:
        (path := tmp_path / "list.csv").write_bytes(body)
        fields = {"encoding": "cp1252", "defaults": {"kind": "idle"}, "on_missing": "keep"}
        async with site() as at, manager() as drm:
            at.answer = says(body, Content_Type="text/csv")
            for source in (HttpSource("feed", url=at.url, **fields), FileSource("feed", path=str(path), **fields)):
                await drm.add(source)

                assert ("is valid UTF-8, but is read as cp1252" in (await drm.refresh("feed")).detail) == warns

    asyncio.run(scenario())
