"""The proxy that `proxy = "env"` chooses. No connection is made."""

import os

import pytest

from pydrm.handlers.net.connect import proxy_for


@pytest.mark.parametrize(
    ("variables", "host", "chosen"),
    [
        ({"ALL_PROXY": "http://all:1"}, "feed.example", ("http", "all", 1)),
        ({"ALL_PROXY": "http://all:1", "https_proxy": "http://own:2"}, "feed.example", ("http", "own", 2)),
        ({"ALL_PROXY": "http://all:1", "socks_proxy": "socks:3"}, "feed.example", ("socks5h", "socks", 3)),
        ({"https_proxy": "me:pw@own:2"}, "feed.example", ("http", "own", 2)),
        ({"all_proxy": "socks5://all"}, "feed.example", ("socks5", "all", 1080)),
        ({"all_proxy": "all:1", "NO_PROXY": "other.example, 10.0.0.0/8"}, "10.1.2.3", None),
        ({"all_proxy": "all:1", "NO_PROXY": "10.0.0.0/8,fd00::/8"}, "fd00::1", None),
        ({"all_proxy": "all:1", "NO_PROXY": "10.0.0.0/8,nonsense/99"}, "11.0.0.1", ("http", "all", 1)),
        ({"all_proxy": "all:1", "NO_PROXY": ".example"}, "feed.example", None),
    ],
)
@pytest.mark.parametrize("scheme", ["https", "wss"])
def test_the_environment_chooses_the_proxy(
    scheme: str, variables: dict[str, str], host: str, chosen: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    proxy = proxy_for(True, scheme, host, 443)

    assert (proxy and (proxy.scheme, proxy.host, proxy.port)) == chosen


@pytest.mark.parametrize(
    ("url", "login"),
    [("http://token@own:2", ("token", "")), ("http://own:2/path?a", None), ("http://me:p%40w@own:2/x", ("me", "p@w"))],
)
def test_proxy_url_may_have_a_path_or_no_password(url: str, login: object) -> None:
    proxy = proxy_for(url, "https", "feed.example", 443)

    assert (proxy.host, proxy.port, proxy.user_info) == ("own", 2, login)


def test_slash_in_a_proxy_password_is_rejected() -> None:
    with pytest.raises(OSError, match="invalid proxy URL"):
        proxy_for("http://me:12/34@own:2", "https", "feed.example", 443)
