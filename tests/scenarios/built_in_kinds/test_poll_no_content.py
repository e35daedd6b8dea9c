"""JSON polls that get 204, which means "empty" at some APIs, and "no news" at others."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpPoll
from pydrm.agent.handles.parts.position import Position
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.built_in_kinds.scripted_poll import Script

pytestmark = pytest.mark.slow

ALARM = {"items": [{"at": 5}]}
MONDAY = "Mon, 01 Jan 2018 00:00:00 GMT"

# The headers of the alarm, and those of the 204.
VALIDATORS = {
    "none": ({}, {}),
    "ETag": ({"ETag": '"a"'}, {}),
    "Last-Modified": ({"Last-Modified": MONDAY}, {}),
    "ETag of the 204": ({"ETag": '"a"'}, {"ETag": '"empty"'}),
}
FORMS = {
    "plain": ("", {}),
    "pages": ("", {"next_page": "next"}),
    "checkpoint": ("?since={checkpoint}", {"checkpoint_field": "items.0.at", "next_page": "next"}),
}


class Alarms:
    """An API whose only alarm always has the same validators, and a callback that keeps each change."""

    def __init__(self, validators):
        self.is_raised, self.sent, self.changes = True, [], []
        self._validators = validators

    async def respond(self, request):
        headers = self._validators[0 if self.is_raised else 1]
        if {request.headers.get("If-None-Match"), request.headers.get("If-Modified-Since")} & {*headers.values()}:
            response = web.Response(status=304, headers=headers)
        elif self.is_raised:
            response = web.json_response(ALARM, headers=headers)
        else:
            response = web.Response(status=204, headers=headers)
        self.sent.append(response.status)
        return response

    def register(self, drm):
        @drm.on_message
        async def save(response):
            self.changes.append(response.data)


@pytest.mark.parametrize("validators", VALIDATORS)
@pytest.mark.parametrize(
    ("form", "accepted", "moves"),
    [
        ("plain", None, False),
        ("plain", None, True),
        ("plain", [204], True),
        ("pages", None, False),
        ("checkpoint", None, True),
    ],
)
@with_cluster
async def test_same_alarm_after_a_204_is_reported_again(cluster, form, validators, accepted, moves):
    api, (query, fields) = Alarms(VALIDATORS[validators]), FORMS[form]
    host, (_, b) = await cluster.serve_http(api.respond), await cluster.start_pair(api.register)
    fields = {"interval": 1, "decode": "json", "on_change": "save", "accept_statuses": accepted, **fields}
    await b.add(HttpPoll("p", url=f"http://{host}/{query}", **fields))
    await asyncio.sleep(5)
    assert api.changes[-1] == ALARM
    api.changes.clear()

    api.is_raised = False
    await asyncio.sleep(5)
    if moves:
        await b.uncordon("b")
        await b.move("p", "b")
    api.is_raised = True
    await asyncio.sleep(5)

    assert api.changes == ([None, ALARM] if accepted else [ALARM])


@with_cluster
async def test_304_for_the_validators_of_a_204_needs_no_second_request(cluster):
    api = Alarms(VALIDATORS["ETag of the 204"])
    host, drm = await cluster.serve_http(api.respond), await cluster.start_node(api.register)
    await drm.add(HttpPoll("p", url=f"http://{host}/", interval=1, decode="json", on_change="save"))
    await asyncio.sleep(5)

    api.is_raised = False
    await asyncio.sleep(10)

    assert api.sent.count(204) == 1
    assert api.sent[-5:] == [304] * 5


@pytest.mark.parametrize("headers", [{}, {"ETag": '"1"'}], ids=["bare", "repeats the ETag"])
@with_cluster
async def test_quiet_long_poll_gets_no_callback_and_saves_nothing(cluster, monkeypatch, headers):
    """Its server responds at once to a request without the current ETag."""
    changes, saves, waits, note_checkpoint = [], [], [], Position.note

    def counted(position, value, **options):
        saves.append(value)
        note_checkpoint(position, value, **options)

    async def respond(request):
        if request.headers.get("If-None-Match") != '"1"':
            return web.json_response("news", headers={"ETag": '"1"'})
        await asyncio.sleep(10)
        waits.append(request)
        return web.Response(status=204, headers=headers)

    async def save(response):
        changes.append(response.data)

    monkeypatch.setattr(Position, "note", counted)
    host, drm = await cluster.serve_http(respond), await cluster.start_node(lambda drm: drm.on_message(save))
    await drm.add(HttpPoll("p", url=f"http://{host}/", interval=0.1, decode="json", on_change=save))
    await asyncio.sleep(15)
    saved = len(saves)
    await asyncio.sleep(100)

    assert len(waits) >= 10
    assert changes == ["news"]
    assert len(saves) == saved == 2


@pytest.mark.parametrize("accepted", [None, [204]])
@with_cluster
async def test_204_as_the_last_page_advances_the_checkpoint(cluster, accepted):
    def answer(query):
        return web.Response(status=204) if query else {"items": [{"at": 5}], "next": 2}

    fields = {"checkpoint_field": "items.0.at", "next_page": "next", "page_parameter": "page"}
    poll = await Script(answer).run(cluster, accept_statuses=accepted, **fields)

    assert poll.queries[:3] == [{}, {"page": "2"}, {"since": "5"}]
    assert (poll.failure, poll.checkpoint) == ("", "5")


@pytest.mark.parametrize("emptied", ["1", "2"])
@with_cluster
async def test_page_that_returns_after_a_204_is_reported_again(cluster, emptied):
    empty, reported = set(), []

    def answer(query):
        page = query.get("page", "1")
        return web.Response(status=204) if page in empty else {"page": page, "next": 2 if page == "1" else None}

    poll = Script(answer, lambda response: reported.append(response.data["page"]))
    await poll.run(cluster, "/", next_page="next", page_parameter="page")
    empty.add(emptied)
    await asyncio.sleep(5)
    empty.clear()
    await asyncio.sleep(5)

    assert reported == (["1", "2", "1", "2"] if emptied == "1" else ["1", "2", "2"])
