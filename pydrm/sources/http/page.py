"""`read_page`: parses one response of an HTTP source, in any format that a file may have. Performs no I/O."""

from __future__ import annotations

import contextlib
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from pydrm.core.codec import UNREADABLE
from pydrm.handlers.delivery.decoding import decoded, json_of
from pydrm.handlers.fields.secrets import Secrets
from pydrm.handlers.http.response import HttpResponse
from pydrm.handlers.net.urls import without_query
from pydrm.sources.fetching import FetchFailed
from pydrm.sources.formats.chunked_json import decode_json
from pydrm.sources.formats.json_values import reject_repeated_keys
from pydrm.sources.formats.reader import FORMATS, list_at, read_list, transcoded
from pydrm.sources.http.request import HttpRequest

# The media subtypes that differ from the name of their format.
_SUBTYPES = {"tab-separated-values": "tsv", "comma-separated-values": "csv", "jsonlines": "jsonl"}


def read_page(request: HttpRequest, response: HttpResponse, url: str, secrets: Secrets) -> tuple[object, list[Any]]:
    """Return the document in the *response* from *url*, and its entries. Raises FetchFailed."""
    format = request.format or format_of(response, url)
    where = without_query(url)
    if format == "json":
        return _read_json(request, response, where, secrets)
    if not request.format:
        # JSON is accepted under any content type.
        with contextlib.suppress(FetchFailed):
            return _read_json(request, response, where, secrets)
    if response.body.lstrip().startswith(b"<") and "html" in response.headers.get("Content-Type", "").lower():
        raise FetchFailed(f"{where} returned a web page instead of {format}; it may require a login")
    try:
        listing = read_list(_utf8(response, request.encoding), format, request.list)
    except ValueError as error:
        raise FetchFailed(f"the response from {where} cannot be parsed as {format}: {error}") from None
    if request.next and listing.document is None:
        raise FetchFailed(f"the response from {where} is a plain {format} list, so `next` cannot be found in it")
    return listing.document, listing.entries


def format_of(response: HttpResponse, url: str) -> str:
    """Return the format that the content type names, or else the extension of *url*, or else "json"."""
    media_type = response.headers.get("Content-Type", "").partition(";")[0].strip().lower()
    subtype = media_type.rpartition("/")[2].rpartition("+")[2].removeprefix("x-")
    extension = urlsplit(url).path.rpartition(".")[2].lower()
    return next((name for name in (_SUBTYPES.get(subtype, subtype), extension) if name in FORMATS), "json")


def _read_json(request: HttpRequest, response: HttpResponse, where: str, secrets: Secrets) -> tuple[object, list[Any]]:
    try:
        body = transcoded(response.body, request.encoding)
        content = json_of(body, response.headers.get("Content-Type", ""), partial(_decode, request))
    except (*UNREADABLE, ValueError) as error:
        hint = "" if request.format or response.body.lstrip().startswith((b"[", b"{", b"<")) else "; set `format`"
        raise FetchFailed(f"{where} returned invalid JSON: {error}{hint}") from None
    try:
        return content, list_at(content, request.list, secrets)
    except ValueError as error:
        raise FetchFailed(f"in the response from {where}: {error}") from None


def _decode(request: HttpRequest, data: bytes) -> object:
    content = decode_json(data)
    # Other repeated keys lose no entry, and the user may be unable to fix a third party's API.
    reject_repeated_keys(data, {"id", *request.list})
    return content


def _utf8(response: HttpResponse, encoding: str) -> bytes:
    """Transcode the body. The declared charset is only a fallback, because servers add a default one to any file."""
    if not encoding:
        for content_type in ("", response.headers.get("Content-Type", "")):
            with contextlib.suppress(ValueError):
                return str(decoded(response.body, "text", content_type)).encode()
    return transcoded(response.body, encoding)
