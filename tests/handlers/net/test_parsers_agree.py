"""
Seeded properties: the parser that checks a URL, an address or a path agrees with the one that uses it.

Nothing here opens a connection or looks up a name.
"""

import contextlib
import ipaddress
import itertools
import os
import socket
from pathlib import Path
from random import Random
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from websockets.exceptions import InvalidURI
from websockets.headers import build_host

from pydrm import InvalidResource, Resource
from pydrm.agent.handles.interface.secret_policy import SecretPolicy
from pydrm.handlers.fields.address_guard import address_problem
from pydrm.handlers.fields.reader import checked_url
from pydrm.handlers.http.client import _parsed
from pydrm.handlers.http.redirects import Request, redirected
from pydrm.handlers.http.request_hook import _same_origin
from pydrm.handlers.http.response import HttpResponse, UnusableResponse
from pydrm.handlers.http_poll.position import following, url_of
from pydrm.handlers.net.urls import server_of
from pydrm.handlers.websocket.endpoint import url_parts
from pydrm.sources.destination import check_entry
from pydrm.sources.http.request import NoNextPage, next_url

ROUNDS = 5000

# In upper case, the last two are other domains.
HOSTS = ["a.test", "a.test:8080", "[::1]", "v1.test", "straße.test", "test.λόγος"]
NOISE = [
    *"/\\@:?#[].;% \t\n\0\xad\u3002\uff0f\uff20\uff3b",
    *("//", "/.", "/../", "%2f", "%40", ":0", ":80", ":443", ":+80", "b.test", "http:", "https:", "[::2]", "[v1.b]"),
]


def noise(random):
    return "".join(random.choices(NOISE, k=random.choice([0, 0, 0, 1, 1, 2, 3])))


def odd_link(random, scheme, host):
    start = random.choice(["", "//", "http://", f"{scheme}://", f"{scheme}://", f"{scheme}:", noise(random)])
    name = random.choice([host, host, host.upper(), f"[{host}]", "b.test"])
    return start + noise(random) + name + noise(random) + random.choice(["", "/"]) + noise(random)


def destination(url):
    """Return whether the client uses TLS for *url*, and the host and port that it checks and connects to."""
    if url.startswith("ws"):
        uri = url_parts(url)[1]
        return uri.secure, uri.host, uri.port
    parsed = _parsed(url)
    return parsed.scheme == "https", parsed.raw_host, parsed.port


def page_of_poll(base, link):
    return url_of(following(link, base)[0], base)


def page_of_source(base, link):
    return next_url(SimpleNamespace(next=(), cursor=""), base, base, link, None)


def redirect(base, link):
    request = redirected(Request("GET", base, {"X-Key": "k"}), HttpResponse(302, {"Location": link}, b""))
    return request.url if request.headers else None


def url_from_hook(base, link):
    return link if _same_origin(link, base) else None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("follow", "protocol"),
    [(page_of_poll, "http"), (page_of_source, "http"), (redirect, "http"), (redirect, "ws"), (url_from_hook, "http")],
)
def test_credentials_only_follow_a_link_to_the_same_server(follow, protocol):
    random, followed = Random(1), 0
    for _ in range(ROUNDS):
        scheme, host = protocol + random.choice(["", "s"]), random.choice(HOSTS)
        base, link = f"{scheme}://{host}/items/all?key=1", odd_link(random, scheme, host)

        with contextlib.suppress(ValueError, NoNextPage, UnusableResponse):
            if url := follow(base, link):
                assert destination(url) == destination(base), (base, link)
                followed += 1

    assert followed > 100


def test_servers_are_compared_as_they_are_connected_to():
    assert server_of("http://Straße.test") == server_of("http://xn--strae-oqa.test:80")
    assert server_of("http://test.λόγος") != server_of("http://test.ΛΌΓΟΣ")
    assert server_of("http://a.test") != server_of("http://a.test:0")


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["http", "ws"])
def test_value_from_a_list_stays_within_the_domain_in_its_defaults(scheme):
    random, accepted = Random(1), 0
    for _ in range(ROUNDS):
        url = f"{scheme}://" + random.choice(
            ["a.test{v}", "{v}.a.test/", "{v}:k@a.test/", "a.test:80{v}", "a.test/{v}"]
        )
        defaults = {"url": url, "headers": {"X-Key": "{env:KEY}"}}
        value = noise(random) + random.choice(["", "b.test"]) + noise(random)

        with contextlib.suppress(ValueError, InvalidResource, InvalidURI):
            check_entry(Resource("r", kind="k", v=value, **defaults), defaults)
            _, host, port = destination(url.replace("{v}", value))
            assert (host.split(".")[-2:], port) == (["a", "test"], 80), (url, value)
            accepted += 1

    assert accepted > 100


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["http", "ws"])
def test_proxy_is_asked_for_the_host_that_the_address_guard_checks(scheme):
    random, compared = Random(1), 0
    for _ in range(ROUNDS):
        url = odd_link(random, scheme, random.choice(HOSTS))

        with contextlib.suppress(ValueError, InvalidURI):
            checked_url(url, [scheme], shown="")
            secure, host, port = destination(url)
            tunnel = "//" + build_host(host, port, secure, always_include_port=True)
            for asked in [tunnel, str(_parsed(url))] if scheme == "http" else [tunnel]:
                assert urlsplit(asked).hostname.lower() == host.lower(), url
            compared += 1

    assert compared > 100


def as_the_system_reads(text):
    """Parse *text* with the C library, which also takes octal, hexadecimal and short forms. Raises OSError."""
    if ":" not in text:
        return ipaddress.IPv4Address(socket.inet_aton(text))
    address = ipaddress.IPv6Address(socket.inet_pton(socket.AF_INET6, text.partition("%")[0]))
    return address.ipv4_mapped or address


def test_address_that_the_guard_allows_is_public_for_the_system_too():
    random, allowed = Random(1), 0
    for _ in range(ROUNDS):
        numbers = [
            random.choice([0, 8, 10, 12, 127, 177, 192]),
            *random.choices([0, 1, 168], k=random.choice([1, 3, 3])),
        ]
        text = ".".join(random.choice([*["%d"] * 9, "0%d", "0%o", "0x%x"]) % number for number in numbers)
        text = random.choice(["", "", "::ffff:", "0:0:0:0:0:FFFF:", "fe80::", "fc00::"]) + text + noise(random)

        if not address_problem(text, ()):
            with contextlib.suppress(OSError, ValueError):
                assert as_the_system_reads(text).is_global, text
                allowed += 1

    assert allowed > 100


@pytest.mark.slow
def test_policy_allows_exactly_the_paths_that_open_a_file_in_its_directory(tmp_path):
    for name in ("in", "in/sub", "inn", "inn/sub"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "key").write_text(name)
    for name, target in {"in/link": "../inn/sub", "inn/link": "../in/sub", "link": "in", "in/loop": "loop"}.items():
        (tmp_path / name).symlink_to(target)
    policy, verdicts = SecretPolicy(directories=[tmp_path / "link"]), set()
    steps = ["in", "inn", "sub", "link", "loop", "key", "missing", "..", ".", "", "%2e%2e", "..\\"]

    for start, *rest in itertools.product(["in/sub", "inn/sub", "link/link"], *[steps] * 4):
        path = "/".join([str(tmp_path), start, *rest, "key"])
        if os.access(path, os.F_OK) and Path(path).resolve().is_relative_to(tmp_path):
            is_inside = Path(path).read_text() in ("in", "in/sub")
            assert (policy.file_problem(path) == "") == is_inside, path
            verdicts.add(is_inside)

    assert verdicts == {True, False}
