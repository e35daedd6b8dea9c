"""
Mocks with the documented paging rules of five APIs. Each serves the same growing list of items, numbered from 1.

Two items have the same time, or at Stripe nearly the same, so a poll that resumes after that time would skip some.
"""

from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import parse_qsl, urlencode, urlsplit

PAGE = 3
FIRST_S = 1_700_000_000

# The fields that docs/http-poll.md gives for each API. Telegram's checkpoint is noted by `items_of`.
POLLS = {
    "github": {
        "url": "state=all&sort=updated&since={checkpoint}",
        "checkpoint_field": "0.updated_at",
        "next_page": "Link",
        "checkpoint_lookback": 60,
    },
    "stripe": {
        "url": "limit=100&created[gte]={checkpoint}",
        "checkpoint_field": "data.0.created",
        "next_page": "data.-1.id",
        "page_parameter": "starting_after",
        "checkpoint_lookback": 60,
    },
    "slack": {
        "url": "oldest={checkpoint}&latest=9999999999",
        "checkpoint_field": "messages.0.ts",
        "next_page": "response_metadata.next_cursor",
        "page_parameter": "cursor",
    },
    "telegram": {"url": "offset={checkpoint}", "max_pages": 1},
    "google": {
        "url": "syncToken={checkpoint}",
        "checkpoint_field": "nextSyncToken",
        "next_page": "nextPageToken",
        "page_parameter": "pageToken",
        "accept_statuses": [410],
    },
}


def poll_fields(host, name, **changes):
    """Return the fields of a poll of the API *name*. A change to None omits a field."""
    fields = {"interval": 1, "decode": "json", "on_change": "save"} | POLLS[name] | changes
    fields["url"] = f"http://{host}/{name}?{fields['url']}"
    return {field: value for field, value in fields.items() if value is not None}


def items_of(response):
    """Return the numbers of the items in *response*, and note what an app would."""
    data = response.data
    if response.status == 410:
        response.note_checkpoint(None)
        return []
    if isinstance(data, list):
        return [item["n"] for item in data]
    if data.get("result"):
        response.note_checkpoint(data["result"][-1]["update_id"] + 1)
    # This is lenient on purpose: it takes Slack's error for an empty page.
    return [item["n"] for name in ("data", "messages", "result", "items") for item in data.get(name, [])]


def seconds_of(n):
    return FIRST_S + n // 2 * 100


def iso_time_of(n, *, minus_s=0):
    return datetime.fromtimestamp(seconds_of(n) - minus_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def is_later_page(path):
    return not {"page", "starting_after", "cursor", "pageToken"}.isdisjoint(dict(parse_qsl(urlsplit(path).query)))


class Reply(NamedTuple):
    body: object
    status: int = 200
    headers: dict = frozendict()


class Providers:
    """
    Attributes:
        count: The number of items.
        closed: The issues that GitHub has closed.
        deleted: The events that are gone from the calendar.
        late: The events that Stripe doesn't list yet.
        host: Where they are served.
        requests: The path and query of each request.
    """

    def __init__(self, count=0):
        self.count, self.host, self.requests = count, "", []
        self.closed, self.deleted, self.late = set(), set(), set()
        self._cursors = self._sync_tokens = 0  # the generations that are valid
        self._confirmed = 0

    def expire_cursors(self):
        self._cursors += 1

    def expire_sync_tokens(self):
        self._sync_tokens += 1

    def reply(self, path):
        self.requests.append(path)
        parts = urlsplit(path)
        query = dict(parse_qsl(parts.query, keep_blank_values=True))
        if "" in query.values():
            return Reply({"error": "empty parameter"}, 400)
        return getattr(self, f"_{parts.path.strip('/')}")(query, range(1, self.count + 1))

    def _github(self, query, items):
        """Newest first, with an exclusive `since`, and numbered pages in the Link header. By default, only open."""
        items = [n for n in reversed(items) if iso_time_of(n) > query.get("since", "")]
        if query.get("state") != "all":
            items = [n for n in items if n not in self.closed]
        page = int(query.get("page", 1))
        links = {"prev": page - 1} if page > 1 else {}
        if items[page * PAGE :]:
            links |= {"next": page + 1, "last": -(-len(items) // PAGE)}
        url = f"http://{self.host}/github?"
        header = ", ".join(f'<{url}{urlencode(query | {"page": to})}>; rel="{rel}"' for rel, to in links.items())
        body = [{"n": n, "updated_at": iso_time_of(n)} for n in items[(page - 1) * PAGE : page * PAGE]]
        return Reply(body, headers={"Link": header} if header else {})

    def _stripe(self, query, items):
        """Newest first. A page continues after the id of an item, and `has_more` is false on the last."""
        before = int(query.get("starting_after", "evt_999999").removeprefix("evt_"))
        created = {n: seconds_of(n) + n % 2 * 3 for n in reversed(items) if n < before and n not in self.late}
        items = [n for n in created if created[n] >= int(query.get("created[gte]", 0))]
        data = [{"n": n, "id": f"evt_{n}", "created": created[n]} for n in items[:PAGE]]
        return Reply({"object": "list", "data": data, "has_more": len(items) > PAGE})

    def _slack(self, query, items):
        """Newest first, with an exclusive `oldest`. Cursors expire, which is reported with status 200."""
        generation, _, before = query.get("cursor", f"{self._cursors}=999999").partition("=")
        if int(generation) != self._cursors:
            return Reply({"ok": False, "error": "invalid_cursor"})
        times = {n: f"{seconds_of(n)}.{n:06}" for n in reversed(items) if n < int(before)}
        items = [n for n, ts in times.items() if ts > query.get("oldest", "")]
        cursor = f"{self._cursors}={items[PAGE - 1]}" if items[PAGE:] else ""
        messages = [{"n": n, "ts": times[n]} for n in items[:PAGE]]
        return Reply(
            {"ok": True, "messages": messages, "has_more": bool(cursor), "response_metadata": {"next_cursor": cursor}}
        )

    def _telegram(self, query, items):
        """Oldest first, without pages. An offset deletes the updates before it."""
        self._confirmed = max(self._confirmed, int(query.get("offset", 0)))
        return Reply({"ok": True, "result": [{"n": n, "update_id": n} for n in items if n >= self._confirmed][:PAGE]})

    def _google(self, query, items):
        """A page token, or on the last page a sync token. Both expire, and a page that isn't the last may be empty."""
        generation, _, after = query.get("syncToken", f"{self._sync_tokens}+/0").partition("+/")
        if int(generation) != self._sync_tokens:
            return Reply({"error": {"code": 410}}, 410)
        generation, after, was_empty = query.get("pageToken", f"{self._cursors} {after} no").split()
        if int(generation) != self._cursors:
            return Reply({"error": {"code": 400}}, 400)
        items = [n for n in items if n > int(after) and n not in self.deleted]
        if items and int(after) % 7 == 6 and was_empty == "no":
            return Reply({"items": [], "nextPageToken": f"{generation} {after} yes"})
        body = {"items": [{"n": n} for n in items[:PAGE]]}
        if items[PAGE:]:
            return Reply(body | {"nextPageToken": f"{generation} {items[PAGE - 1]} no"})
        return Reply(body | {"nextSyncToken": f"{self._sync_tokens}+/{self.count}"})
