"""`request_token` keeps refresh tokens from an endpoint that hangs, and finds out when it works again."""

import asyncio

import pytest

from pydrm import Temporary
from pydrm.integrations.oauth import endpoint, request_token
from pydrm.integrations.oauth.endpoint import REQUEST_S, ResponseLost
from pydrm.integrations.oauth.hangs import Hangs
from tests.scenarios.built_in_kinds.cluster import with_cluster


class Endpoint:
    """Records the tokens that it gets. It responds after *delay_s*, unless the token begins with "hang"."""

    def __init__(self, monkeypatch, delay_s=0):
        self.sent, self.delay_s, self._tasks = [], delay_s, []
        monkeypatch.setattr(endpoint, "_hangs", Hangs())
        monkeypatch.setattr(endpoint, "_post", self._post)

    async def gets(self, token, url="https://one.example/", field="refresh_token"):
        """Begin a request, and return whether it is sent."""
        before = len(self.sent)
        self._tasks.append(asyncio.create_task(self._request(url, {field: token})))
        await asyncio.sleep(0.01)
        return len(self.sent) > before

    async def hang(self):
        assert [await self.gets(f"hang {number}") for number in range(3)] == [True] * 3
        await asyncio.sleep(6)

    async def _request(self, url, data):
        await asyncio.gather(request_token(url, data=data), return_exceptions=True)

    async def _post(self, url, headers, data, json):
        self.sent.append(token := next(iter(data.values())))
        if token.startswith("hang"):
            await asyncio.sleep(REQUEST_S)
            raise ResponseLost("no response")
        await asyncio.sleep(self.delay_s)
        if token.startswith("fail"):
            raise Temporary("HTTP 500")
        return {}


@with_cluster
async def test_only_new_refresh_tokens_for_that_url_are_withheld(cluster, monkeypatch):
    server = Endpoint(monkeypatch, delay_s=1)
    await server.hang()

    with pytest.raises(Temporary, match="the token endpoint hangs") as raised:
        await request_token("https://one.example/", json={"refreshToken": "ann"})

    assert not isinstance(raised.value, ResponseLost), "the token is known to be unused"
    assert not await server.gets("bob")
    assert await server.gets("bob", url="https://other.example/")
    assert await server.gets("hang 0")
    assert await server.gets("a code", field="code")


@pytest.mark.parametrize("response", ["a code", "fail"])
@with_cluster
async def test_any_prompt_response_ends_the_pause(cluster, monkeypatch, response):
    server = Endpoint(monkeypatch)
    await server.hang()

    await server.gets(response, field="code")

    assert await server.gets("ann")


@with_cluster
async def test_long_hang_is_probed_at_growing_intervals(cluster, monkeypatch):
    server = Endpoint(monkeypatch)
    await server.hang()
    probes = []

    for number in range(60):
        await asyncio.sleep(10)
        if await server.gets(f"hang again {number}"):
            probes.append(number)

    assert probes == [0, 2, 6, 14, 26, 38, 50]


@with_cluster
async def test_a_few_hanging_accounts_delay_no_other(cluster, monkeypatch):
    server = Endpoint(monkeypatch, delay_s=1)

    for number in range(10):
        assert await server.gets(f"hang {number}") and await server.gets(f"account {number}")
        await asyncio.sleep(6)


@with_cluster
async def test_burst_is_sent_at_once(cluster, monkeypatch):
    server = Endpoint(monkeypatch, delay_s=4)

    assert all([await server.gets(f"account {number}") for number in range(50)])
