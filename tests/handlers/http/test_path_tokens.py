"""The errors of an HTTP source don't reveal a token in a URL's path."""

import asyncio
import logging

import pytest

from pydrm import HttpSource, Temporary
from pydrm.handlers.http.path_tokens import path_tokens_redacted
from tests.scenarios.built_in_kinds.cluster import with_cluster

TOKEN, OTHER = "made4Up7ForThisTest0Only", "another9Invented2Word"


def redacted(template, message):
    with pytest.raises(Temporary) as raised, path_tokens_redacted(template):
        raise Temporary(message)
    return str(raised.value)


@pytest.mark.parametrize(
    "token",
    [TOKEN, "123e4567-e89b-12d3-a456-426614174000", "key_OnlyLettersInThisVeryLongWord", "made4Up%2BForThisTest"],
)
def test_token_is_redacted(token):
    url = f"https://api.example/d/{token}/list.csv"

    assert redacted(url, f"{url} failed") == "https://api.example/d/{redacted}/list.csv failed"


@pytest.mark.parametrize("echo", [TOKEN, TOKEN.lower(), TOKEN[:14]])
@pytest.mark.parametrize("base", ["https://api.example", "{env:BASE}", "https://api.example/{id}"])
def test_echo_of_token_is_redacted(base, echo):
    assert redacted(f"{base}/{TOKEN}", f"unknown key {echo}") == "unknown key {redacted}"


@pytest.mark.parametrize(
    "url",
    [
        "https://api.example/v1beta1/customers_export_2026.csv",
        "https://api.example/all%20active%20customers.csv",
        "https://d111111abcdef8xyz.cdn.example/list",
        "https://api.example/{env:B2B_CUSTOMERS_LIST_KEY}",
    ],
)
def test_names_hosts_and_references_are_kept(url):
    assert redacted(url, f"{url} failed") == f"{url} failed"


RESPONSES = {
    "error": "HTTP/1.1 404 PATH\r\n\r\nCannot GET PATH",
    "gone": "HTTP/1.1 410 Gone\r\n\r\n",
    "not HTTP": "unknown command PATH\r\n\r\n",
    "not JSON": "HTTP/1.1 200 OK\r\n\r\nPATH",
    "redirect": f"HTTP/1.1 307 Moved\r\nLocation: http://HOST/signed/{OTHER}\r\n\r\n",
    "relative redirect": f"HTTP/1.1 307 Moved\r\nLocation: /signed/{OTHER}\r\n\r\n",
}


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("case", RESPONSES)
@with_cluster
async def test_failing_source_has_no_token_in_its_logs_or_detail(cluster, caplog, case):
    async def respond(reader, writer):
        path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
        writer.write(RESPONSES[case].replace("PATH", path).replace("HOST", address).encode())
        writer.close()

    caplog.set_level(logging.DEBUG, "pydrm")
    address = await cluster.serve_tcp(respond)
    drm = await cluster.start_node(lambda drm: None)

    await drm.add(HttpSource("list", url=f"http://{address}/{TOKEN}", max_retry=1))
    await asyncio.sleep(5)

    detail = drm.resource("list")["detail"]
    assert detail and cluster.records
    shown = f"{detail} {caplog.text} {[vars(record) for record in caplog.records]}"
    assert TOKEN not in shown and OTHER not in shown
