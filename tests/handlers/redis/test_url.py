"""Redis URLs: their options, their Sentinels, and the warnings about what is ignored."""

from typing import Any

import pytest

from pydrm import InvalidResource, Resource
from pydrm.handlers.fields.reader import FieldReader
from pydrm.handlers.fields.route import Route
from pydrm.handlers.redis import server
from pydrm.handlers.redis.server import RedisAddress, Sentinels, url_warnings
from tests.handlers.net.fields import read
from tests.sources.build import manager


def address(url: str, **fields: Any) -> RedisAddress:
    return RedisAddress.of(FieldReader.of(Resource("r", kind="redis_pubsub", url=url, **fields)))


@pytest.mark.parametrize(
    "url", ["redis://h/1?db=2", "redis://h?password=a%2Bb&username=u", "redis://u:p@h/3?password=q"]
)
def test_url_is_parsed_like_redis_py_does(url: str) -> None:
    from redis.connection import parse_url

    ours, theirs = address(url), parse_url(url)

    assert ours.database == theirs.get("db", 0)
    assert (ours.username, ours.password) == (theirs.get("username", ""), theirs.get("password", ""))


def test_resources_share_a_literal_url_but_not_a_template_or_their_fields() -> None:
    assert [address("redis://h/1", password=password).password for password in "pq"] == ["p", "q"]
    assert [address("redis://h/{n}", n=number).database for number in (1, 2)] == [1, 2]


def test_package_is_not_searched_for_each_resource(monkeypatch: pytest.MonkeyPatch) -> None:
    assert server.is_installed()
    monkeypatch.setattr(server, "find_spec", lambda name: None)

    assert server.is_installed()


def test_fields_take_precedence_over_options() -> None:
    found = address("rediss://h?ssl_ca_certs=/a&ssl_certfile=/both&password=p", tls_ca="/b", password="q")

    assert (found.route, found.password) == (Route(None, "/b", "/both", "/both"), "q")


def test_a_sentinel_url_has_several_hosts_and_a_service() -> None:
    found = address("rediss+sentinel://:p@a,[::1]:7,b:8/Main/2?sentinel_password=s")

    assert found.sentinels == Sentinels((("a", 26379), ("::1", 7), ("b", 8)), "Main", "", "s")
    assert (found.secure, found.database, found.password, found.warning) == (True, 2, "p", "")


@pytest.mark.parametrize("rest", ["a", "a,/Main", "a:x/Main", "a/Main/x", "a," * 16 + "a/Main"])
def test_a_malformed_sentinel_url_is_rejected(rest: str) -> None:
    with pytest.raises(InvalidResource):
        address(f"redis+sentinel://{rest}")


@pytest.mark.parametrize(
    ("url", "warning"),
    [
        ("redis://h?decode_responses=True", "decode_responses: it is not supported"),
        ("redis://h?db=hunter2", "db: expected a database number"),
        ("redis://h?socket_timeout=0", "socket_timeout: expected a positive number"),
        ("redis://h?ssl_ca_certs=/a", "ssl_ca_certs: it requires rediss://"),
        ("rediss://h?ssl_cert_reqs=none", "certificates are always verified"),
        ("redis://me:1?hunter2@h", "it is not supported"),
        ("redis://h:26379", "redis+sentinel://"),
    ],
)
def test_ignored_option_logs_a_warning_without_its_value(url: str, warning: str) -> None:
    [found] = url_warnings(Resource("r", kind="redis_pubsub", url=url))

    assert warning in found
    assert "hunter2" not in found


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("redis://h?db=hunter2", "must have a database number"),
        ("redis://h?database=3", "did you mean db"),
        ("redis://h?DB=3", "did you mean db"),
        ("redis://h?ssl_ca_certs=/hunter2", "would connect without TLS"),
        ("redis://h?ssl_cert_reqs=required", "would connect without TLS"),
        ("redis://h?ssl=True", "would connect without TLS"),
    ],
)
def test_option_is_rejected_if_ignoring_it_would_read_other_data_or_skip_tls(url: str, problem: str) -> None:
    with pytest.raises(InvalidResource, match=problem) as raised:
        manager()._builder.definition(Resource("r", kind="redis_stream", url=url, streams="s"))

    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("url", ["redis://h?db=&ssl=false&ssl_cert_reqs=none", "rediss://h?ssl=true&ssl_ca_certs=/a"])
def test_harmless_option_is_accepted(url: str) -> None:
    assert manager()._builder.definition(Resource("r", kind="redis_pubsub", url=url, channels="c")).id == "r"


def test_a_value_cannot_add_an_option() -> None:
    assert address("rediss://h?client_name={name}", name="a&ssl_certfile=/both.pem").route == Route(None, "", "", "")


def test_an_entry_of_a_list_needs_allow_secrets_to_name_a_key_in_its_url() -> None:
    entry, keyed = {"id": "r", "kind": "redis_pubsub"}, {"url": "rediss://h?ssl_certfile=/both.pem"}

    assert "requires allow_secrets" in read(entry | keyed).rejected[0]
    assert not read(entry, defaults=keyed).rejected
