"""Which combinations of `{checkpoint}` and the paging fields `add` accepts, and what a holder makes of stored ones."""

import pytest

from pydrm import InvalidResource, Resource, ResourceManager
from pydrm.handlers.fields.reader import FieldReader
from pydrm.handlers.http_poll.plan import FIELDS, PollPlan

PLAIN = {"kind": "http_poll", "url": "https://api.example/", "interval": 5, "decode": "json"}
RESUMES = PLAIN | {"url": "https://api.example/?since={checkpoint}"}


def validate(fields):
    drm = ResourceManager(cluster="orders", node="a", data_dir=":memory:")

    @drm.on_message
    async def more(response):
        pass

    drm.validate(Resource("p", **fields))


@pytest.mark.parametrize(
    "fields",
    [
        PLAIN | {"next_page": "Link", "decode": "text"},
        PLAIN | {"next_page": ["paging", "next"], "page_parameter": "cursor"},
        RESUMES | {"next_page": "Link", "checkpoint_field": "0.time", "checkpoint_start": 0},
        RESUMES | {"next_request": "more"},
        RESUMES | {"next_request": "more", "checkpoint_lookback": 60},
        RESUMES | {"next_page": "Link", "checkpoint_lookback": 60.0},
        RESUMES | {"max_pages": 1, "checkpoint_lookback": 0},
        RESUMES | {"max_pages": 1, "checkpoint_field": "items.-1.time"},
        PLAIN | {"max_pages": 1, "method": "POST", "body": {"after": "{number:checkpoint}"}, "checkpoint_field": "at"},
        PLAIN | {"max_pages": 1, "headers": {"Since": "{checkpoint}"}, "checkpoint_field": "at"},
    ],
)
def test_valid_combination_is_accepted(fields):
    validate(fields)


@pytest.mark.parametrize(
    ("fields", "field", "message"),
    [
        (RESUMES, "next_page", "is required with {checkpoint}.*set max_pages=1"),
        (RESUMES | {"max_pages": 1, "checkpoint_field": "items.0.meta.time"}, "next_page", "newest item first"),
        (RESUMES | {"next_page": "Link", "trust_first_page": True}, "trust_first_page", "cannot be combined"),
        (RESUMES | {"next_page": "Link", "next_request": "more"}, "next_page", "cannot be combined"),
        (RESUMES | {"max_pages": 1, "checkpoint_start": True}, "checkpoint_start", "a string or a number"),
        (RESUMES | {"max_pages": 1, "checkpoint_field": "at", "decode": "text"}, "checkpoint_field", "requires decode"),
        (RESUMES | {"checkpoint": "own", "checkpoint_field": "at"}, "checkpoint_field", "rename that value"),
        (PLAIN | {"checkpoint_field": "at"}, "checkpoint_field", "requires a {checkpoint}"),
        (PLAIN | {"next_page": "Link", "checkpoint_lookback": 60}, "checkpoint_lookback", "requires a {checkpoint}"),
        (RESUMES | {"max_pages": 1, "checkpoint_lookback": 60}, "checkpoint_lookback", "requires next_page"),
        (RESUMES | {"next_page": "Link", "checkpoint_lookback": "1m"}, "checkpoint_lookback", "whole number"),
        (RESUMES | {"next_page": "Link", "checkpoint_lookback": -1}, "checkpoint_lookback", "whole number"),
        (PLAIN | {"checkpoint_start": 0}, "checkpoint_start", "requires a {checkpoint}"),
        (PLAIN | {"next_page": "next", "decode": "bytes"}, "next_page", "requires decode"),
        (PLAIN | {"next_page": 2}, "next_page", "must be a path"),
        (PLAIN | {"page_parameter": "page"}, "page_parameter", "requires next_page"),
        (PLAIN | {"next_page": "Link", "page_parameter": "page"}, "page_parameter", "requires next_page"),
        (PLAIN | {"next_page": "next", "page_parameter": ""}, "page_parameter", "non-empty string"),
    ],
)
def test_combination_that_could_skip_or_has_no_effect_is_rejected(fields, field, message):
    with pytest.raises(InvalidResource, match=message) as raised:
        validate(fields)

    assert raised.value.field == field


@pytest.mark.parametrize(
    ("fields", "url", "ignored"),
    [
        ({"url": "https://api.example/{checkpoint}?a={empty}", "checkpoint": "a/b", "empty": ""}, "a/b?a=", ""),
        ({"url": "https://api.example/?q={{checkpoint}}"}, "?q={checkpoint}", ""),
        ({"url": "https://api.example/?page={next_page}", "next_page": "two"}, "?page=two", ""),
        ({"next_page": 2}, "", "next_page"),
        ({"checkpoint_lookback": 7}, "", "checkpoint_lookback"),
        ({"next_page": "next", "next_request": "more"}, "", "next_page"),
        ({"page_parameter": "page"}, "", "page_parameter"),
        ({"checkpoint_field": "id", "checkpoint_start": {}}, "", "checkpoint_start"),
    ],
)
def test_stored_definition_keeps_its_own_data(fields, url, ignored):
    resource = Resource("p", **PLAIN | fields)
    requested = {name: value for name, value in fields.items() if name in ("url", "next_request")}
    # The digest of a position that an earlier release has saved only covers the request.
    earlier = Resource("p", **PLAIN | requested)

    plan = PollPlan.of(FieldReader.of(resource))

    assert (plan.resumes, plan.checkpoint_path, plan.next_page) == (False, None, None)
    assert plan.url == f"https://api.example/{url}"
    assert plan.digest == PollPlan.of(FieldReader(earlier, FieldReader.of(resource).values)).digest
    assert (f"ignoring {ignored}" in FIELDS.warning(resource)) == bool(ignored)
