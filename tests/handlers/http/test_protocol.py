"""What a connection buffers is bounded, and none of it is lost at a close. Real sockets, on both event loops."""

import asyncio
import contextlib
import gzip

import aiohttp.compression_utils
import pytest

from pydrm.handlers.fields.route import Route
from pydrm.handlers.http.client import READ_BYTES, HttpClient
from pydrm.handlers.http.protocol import HEADER_BYTES_MAX, METADATA_BYTES_MAX, METADATA_LINES_MAX, HttpProtocol
from pydrm.handlers.http.redirects import Request
from pydrm.handlers.http.response import RequestFailed
from tests.handlers.holds import lone_context
from tests.handlers.net.conftest import run_scenario as run_scenario
from tests.handlers.self_signed import SelfSigned
from tests.support.waiting import PATIENCE_S, until

CONTEXT = lone_context()
OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
PROCESSING = b"HTTP/1.1 102 Processing\r\n\r\n"
SHORT_HEADERS = b"a: b\r\n" * 4 * METADATA_LINES_MAX
LONG_HEADERS = b"a: %b\r\n" % (b"b" * 60_000) * (METADATA_BYTES_MAX // 50_000)
CONTENT = b"".join(b"%-9999d\n" % number for number in range(400))


class Exchange:
    """A client, and a server that sends *response* for each request. If it *closes*, it does so after the first."""

    def __init__(self, response, *, closes=False, signed=None):
        self.writers = []
        self._response, self._closes, self._signed = response, closes, signed

    async def __aenter__(self):
        signed = self._signed
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=signed and signed.context())
        self._url = f"{'https' if signed else 'http'}://127.0.0.1:{self._server.sockets[0].getsockname()[1]}/"
        route = Route(tls_ca=str(signed.certificate)) if signed else Route()
        self._client = HttpClient(route=route, keepalive_s=3600)
        return self

    async def __aexit__(self, *error):
        await self._client.close()
        self._server.close()
        await self.until_closed()

    async def until_closed(self):
        await until(lambda: all(writer.is_closing() for writer in self.writers))

    def get(self, coding="gzip"):
        headers = {"Accept-Encoding": coding}
        return self._client.send(CONTEXT, "GET", self._url, headers, None, timeout_s=PATIENCE_S, bytes_max=10**7)

    def stream(self, coding="gzip"):
        request = Request("GET", self._url, {"Accept-Encoding": coding}, None)
        return self._client.stream(CONTEXT, request, timeout_s=PATIENCE_S)

    async def _serve(self, reader, writer):
        self.writers.append(writer)
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            while await reader.readuntil(b"\r\n\r\n"):
                writer.write(self._response)
                if self._closes:
                    return


def compressed(coding):
    if coding == "gzip":
        return gzip.compress(CONTENT, 1)
    if not getattr(aiohttp.compression_utils, "HAS_BROTLI" if coding == "br" else "HAS_ZSTD", False):
        pytest.skip(f"aiohttp cannot decode {coding} here")
    if coding == "br":
        return pytest.importorskip("brotli").compress(CONTENT, quality=1)
    return pytest.importorskip("compression.zstd").compress(CONTENT)


@pytest.fixture(scope="module")
def signed(tmp_path_factory):
    return SelfSigned(tmp_path_factory.mktemp("tls") / "server")


EXCESSIVE = {
    "short headers": (OK, SHORT_HEADERS, b"\r\n"),
    "long headers": (OK, LONG_HEADERS, b"\r\n"),
    "headers after a 102": (PROCESSING, OK, SHORT_HEADERS, b"\r\n"),
    "trailers": (OK, CHUNKED, b"1\r\nx\r\n0\r\n", SHORT_HEADERS, b"\r\n"),
    "102s": (PROCESSING * METADATA_LINES_MAX, OK, b"\r\n"),
}


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize("parts", EXCESSIVE.values(), ids=EXCESSIVE)
def test_excessive_metadata_fails_the_request(parts, run_scenario):
    async def scenario():
        async with Exchange(b"".join(parts), closes=True) as exchange:
            with pytest.raises(RequestFailed, match=r"malformed: [Tt]oo many (headers|trailers)"):
                await exchange.get()

    run_scenario(scenario)


def test_endless_headers_close_a_pooled_connection(run_scenario):
    async def scenario():
        async with Exchange(OK + b"Content-Length: 0\r\n\r\n") as exchange:
            assert (await exchange.get()).status == 200
            exchange.writers[0].write(OK + SHORT_HEADERS)
            await exchange.until_closed()

            assert ((await exchange.get()).status, len(exchange.writers)) == (200, 2)

    run_scenario(scenario)


@pytest.mark.slow
def test_each_response_may_have_the_largest_head_that_aiohttp_accepts(run_scenario):
    async def scenario():
        headers = b"a: %b\r\n" % (b"b" * (HEADER_BYTES_MAX - 10)) * 125
        async with Exchange(PROCESSING * 100 + OK + headers + b"Content-Length: 0\r\n\r\n") as exchange:
            for _ in range(2):
                assert len((await exchange.get()).headers) == 126

            assert len(exchange.writers) == 1

    run_scenario(scenario)


def test_lines_of_a_body_are_not_metadata(run_scenario):
    async def scenario():
        body = b"\n" * (METADATA_LINES_MAX + 1)
        async with Exchange(OK + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)) as exchange:
            assert [(await exchange.get()).body for _ in range(2)] == [body, body]
            assert len(exchange.writers) == 1

    run_scenario(scenario)


def test_compressed_stream_is_returned_in_small_parts(run_scenario):
    async def scenario():
        async with Exchange(OK + b"Content-Encoding: gzip\r\n\r\n" + compressed("gzip"), closes=True) as exchange:
            response, parts = await exchange.stream(), []
            while part := await response.read():
                parts += [part, response.read_nowait()]

            assert (b"".join(parts) == CONTENT, max(map(len, parts))) == (True, READ_BYTES)

    run_scenario(scenario)


# If br or zstd is requested, aiohttp decodes gzip too, so that case needs no other package.
@pytest.mark.sampled(every=7)
@pytest.mark.parametrize("coding", ["gzip", *(pytest.param(one, marks=pytest.mark.slow) for one in ("br", "zstd"))])
@pytest.mark.parametrize("framing", ["length", "chunks", "truncated", "close"])
@pytest.mark.parametrize("has_tls", [pytest.param(False, marks=pytest.mark.slow), True])
def test_body_that_aiohttp_decompresses_outlasts_its_connection(coding, framing, has_tls, signed, run_scenario):
    body = compressed(coding)
    framed = {
        "length": b"Content-Length: %d\r\n\r\n%b" % (len(body), body),
        "chunks": CHUNKED + b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body),
        "truncated": CHUNKED + b"%x\r\n%b\r\n" % (len(body), body),
        "close": b"\r\n" + body,
    }[framing]
    whole = OK + b"Connection: close\r\nContent-Encoding: %b\r\n%b" % (coding.encode(), framed)

    def ending():
        return pytest.raises(RequestFailed, match="malformed") if framing == "truncated" else contextlib.nullcontext()

    async def scenario():
        async with Exchange(whole, closes=True, signed=signed if has_tls else None) as exchange:
            response, received = await exchange.stream("gzip, br, zstd"), bytearray()
            with ending():
                while part := await response.read():
                    received += part
            assert (len(received), received == CONTENT) == (len(CONTENT), True)

            with ending():
                assert len((await exchange.get("gzip, br, zstd")).body) == len(CONTENT)

    run_scenario(scenario)


@pytest.mark.parametrize("closes_response", [False, True])
def test_client_closes_although_the_body_of_a_lost_connection_is_unread(closes_response, signed, run_scenario):
    async def scenario():
        async with Exchange(OK + b"Content-Encoding: gzip\r\n\r\n" + compressed("gzip"), signed=signed) as exchange:
            response = await exchange.stream("gzip, br")
            await response.read()
            protocol = response._response.connection.protocol
            protocol.transport.abort()
            await exchange.until_closed()
            if closes_response:
                response.close()

        await until(lambda: protocol._parser is None)
        response.close()

    run_scenario(scenario)


def test_reading_a_chunk_does_not_run_the_parser_again(run_scenario, monkeypatch):
    """aiohttp resumes reading after each chunk. Most events of a stream have a chunk of their own."""
    reads, data_received = [], HttpProtocol.data_received
    monkeypatch.setattr(
        HttpProtocol, "data_received", lambda self, data: (reads.append(data), data_received(self, data))
    )

    async def scenario():
        async with Exchange(OK + CHUNKED + b"1\r\na\r\n" * 100) as exchange:
            response, body = await exchange.stream(), b""
            while len(body) < 100:
                body += await response.read()
            response.close()

    run_scenario(scenario)

    assert reads
    assert b"" not in reads
