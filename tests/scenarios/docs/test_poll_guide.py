"""The polls of docs/http-poll.md that have a `{checkpoint}`, as printed."""

import asyncio
import re

import pytest
from aiohttp import web

from pydrm import HttpPoll
from tests.handlers.http_poll.providers import POLLS, Providers, iso_time_of, poll_fields
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import ROOT, blocks, imported_by
from tests.scenarios.docs.printed import printed

PAGE = "docs/http-poll.md"


class App:
    def __init__(self):
        self.api, self.saved = Providers(10), []

    async def serve(self, cluster):
        self.api.host = await cluster.serve_http(self._respond)

    async def save_event(self, item):
        self.saved.append(item["n"])

    async def _respond(self, request):
        body, status, headers = self.api.reply(request.raw_path)
        return web.json_response(body, status=status, headers=dict(headers))


def test_table_has_the_fields_that_are_tested():
    rows = re.findall(r"(?m)^\| (\w+) \w+ \| (`[^|]*\{checkpoint}.*)\|$", (ROOT / PAGE).read_text())
    columns = ("url", "checkpoint_field", "next_page", "page_parameter")

    table = {name.lower(): [cell.strip(" `") for cell in cells.split("|")] for name, cells in rows}

    assert table == {name: [poll.get(one, "") for one in columns] for name, poll in POLLS.items() if name != "telegram"}


@pytest.mark.slow
@with_cluster
async def test_feed_reads_all_pages_and_resumes(cluster):
    app = App()
    await app.serve(cluster)
    [code] = [one.code for one in blocks("python") if one.page == PAGE and "def save_issues" in one.code]
    code = code.replace("https://api.example.com/issues", f"http://{app.api.host}/github")
    page = imported_by(PAGE) | {"save_event": app.save_event}
    drm = await cluster.start_node(lambda drm: (page.update(drm=drm), exec(code, page)))

    await drm.add(page["issues"])
    await asyncio.sleep(5)
    app.api.count = 15
    await asyncio.sleep(100)

    assert app.saved[:16] == [*range(10, 0, -1), *range(15, 9, -1)]
    assert drm.get_checkpoint("acme/issues") == iso_time_of(15)


@pytest.mark.slow
@with_cluster
async def test_calendar_starts_over_when_its_token_has_expired(cluster):
    app = App()
    await app.serve(cluster)
    drm = await cluster.start_node(
        lambda drm: printed("http-poll:save_calendar").register(drm, save_event=app.save_event)
    )
    await drm.add(HttpPoll("calendar", **poll_fields(app.api.host, "google", on_change="save_calendar")))
    await asyncio.sleep(5)

    app.api.expire_sync_tokens()
    await asyncio.sleep(5)

    assert app.saved == [*range(1, 11)] * 2


@pytest.mark.slow
@with_cluster
async def test_numbered_pages_are_read_before_the_checkpoint_advances(cluster):
    queries = []

    async def respond(request):
        queries.append(request.query_string)
        return web.json_response({"page": int(request.query.get("page", 1)), "total_pages": 2, "at": 7})

    drm = await cluster.start_node(printed("http-poll:next_number").register)
    url = f"http://{await cluster.serve_http(respond)}/?since={{checkpoint}}"
    await drm.add(HttpPoll("p", url=url, interval=1, decode="json", checkpoint_field="at", next_request="next_number"))
    await asyncio.sleep(5)

    assert queries[:4] == ["", "page=2", "since=7", "since=7&page=2"]
