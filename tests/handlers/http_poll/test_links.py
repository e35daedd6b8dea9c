"""A saved link leads to the definition's current server, which alone may get its credentials."""

import json

import pytest

from pydrm.handlers.http_poll.position import PollPosition, following, url_of

OLD = "https://old.example/ann/orders?key=old"

# A link from `OLD`, and its path and query once the definition's URL is SERVER/bob/orders?key=new.
LINKS = [
    ("https://old.example/delta?token=1", "/delta?token=1"),
    ("https://OLD.example:443/delta?token=1", "/delta?token=1"),
    ("http://old.example/delta?token=1", "/delta?token=1"),
    ("//old.example/delta?token=1", "/delta?token=1"),
    ("https://old.example?token=1", "/?token=1"),
    ("https://old.example/a%2Fb;v=1?sig=a%2Bb#note", "/a%2Fb;v=1?sig=a%2Bb#note"),
    ("https://old.example//other.example/delta", "//other.example/delta"),
    ("https:/delta", "/delta"),
    ("/delta?token=1", "/delta?token=1"),
    ("next?token=1", "/bob/next?token=1"),
    ("?token=1", "/bob/orders?token=1"),
    ("https://old.example/ann/orders?token=1", "/bob/orders?token=1"),
    ("/ann/orders?token=1", "/bob/orders?token=1"),
    # Without its path, this one would inherit the definition's query.
    ("https://old.example/ann/orders", "/ann/orders"),
    # A signature may cover the exact spelling.
    ("https://old.example/%61nn/orders?sig=1", "/%61nn/orders?sig=1"),
]
SERVERS = ["https://new.example", "https://old.example:8443", "http://old.example", "https://[::1]:8443"]


def saved_by_0_9_1(link: str) -> str:
    return json.dumps([link, {}])


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize(("link", "path"), LINKS)
def test_saved_link_follows_the_definition(link, path, server):
    target, *_ = following(link, OLD)

    assert url_of(target, f"{server}/bob/orders?key=new") == server + path
    assert "old" not in target.lower()


@pytest.mark.parametrize(("link", "path"), LINKS)
def test_saved_link_is_requested_as_returned_while_the_definition_stays(link, path):
    target, *_ = following(link, OLD)

    assert url_of(target, OLD) == "https://old.example" + path.replace("bob", "ann")
    assert following(link, OLD, target) == (target, False, False)


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize("link", [link for link, _ in LINKS])
def test_links_of_an_older_node_lead_to_the_current_server(link, server):
    base, target = f"{server}/bob/orders?key=new", saved_by_0_9_1(link)

    adapted = PollPosition("d", 0, 0, target=target, page=1, pages="p" * 8, start=target).adapted(base, "")

    assert url_of(adapted.target, base).startswith(f"{server}/")
    assert url_of(adapted.first_page_after_failure().target, base).startswith(f"{server}/")
    assert adapted.adapted(base, "") == adapted


@pytest.mark.parametrize(
    ("base", "link", "changed"),
    [
        ("https://x.example/müller", "https://x.example/m%C3%BCller?since=1", "https://x.example/bob?since=1"),
        ("https://x.example/ann", {"url": "/ann", "params": {"since": 1}}, "https://x.example/bob?since=1"),
        ("https://x.example", "https://x.example/?since=1", "https://x.example/bob?since=1"),
    ],
)
def test_path_of_the_definition_is_recognized_as_it_is_sent(base, link, changed):
    target, *_ = following(link, base)

    assert url_of(target, "https://x.example/bob") == changed


@pytest.mark.parametrize(
    ("saved", "host", "etag"),
    [("now", "new", "e"), ("", "new", "e"), ("before", "new", ""), ("", "old", "")],
    ids=["same values", "unknown values", "other values", "other server"],
)
def test_validators_are_only_kept_for_the_same_request(saved, host, etag):
    target = saved_by_0_9_1(f"https://{host}.example/delta")
    position = PollPosition("d", 0, 0, target=target, etag="e", modified="e", via="e", seen="s", filled=saved)

    adapted = position.adapted("https://new.example/", "now")

    assert adapted == PollPosition("d", 0, 0, '["/delta",{}]', etag, etag, "s", via=etag, filled="now")


@pytest.mark.parametrize(
    ("position", "has_cursor"),
    [
        pytest.param({}, False, id="plain poll"),
        pytest.param({"pages": "p" * 16}, False, id="list between passes"),
        pytest.param({"target": "t", "page": 1, "pages": "p" * 16, "start": ""}, False, id="known page of a list"),
        pytest.param({"target": "t", "page": 1, "pages": "p" * 8, "start": ""}, True, id="first pass"),
        pytest.param({"target": "t", "page": 1, "pages": "p" * 16, "start": "s"}, True, id="later page of a feed"),
        pytest.param({"target": "t", "pages": ""}, True, id="feed"),
    ],
)
def test_which_positions_may_be_in_a_feed(position, has_cursor):
    assert PollPosition("d", 0, 0, **position).has_cursor is has_cursor
