"""Who may use the admin API: clients with a token, or with a certificate of the cluster's CA."""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from pydrm import Client, ConfigurationError, ResourceManager, Unavailable
from pydrm.admin import AdminServer
from pydrm.cli.authority import Authority
from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.config import Config
from pydrm.testing.ports import Ports
from tests.admin.fake_manager import FakeManager
from tests.admin.requests import status_of
from tests.cli.served import served
from tests.support.certificates import Certificates


def token_file(directory: Path, *tokens: str) -> Path:
    path = directory / "tokens"
    path.write_text("".join(f"{token}\n" for token in tokens))
    return path


@pytest.fixture
def certificates(tmp_path: Path) -> Certificates:
    """Certificates of the `FakeManager` cluster, for the node a and the client ops."""
    made = Certificates(tmp_path)
    made.make("a")
    made.put("ops", made.authority.sign("ops", until=datetime.now(UTC) + timedelta(days=1), of_client=True))
    return made


def tls(certificates: Certificates, name: str) -> dict[str, Path]:
    files = certificates.files(name)
    return {"tls_cert": files.cert, "tls_key": files.key, "tls_ca": files.ca}


def test_requests_without_a_token_are_rejected_and_change_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """This is also true on loopback."""
    manager = FakeManager()
    theirs, mine = token_file(tmp_path, "s3cret"), tmp_path / "mine"
    mine.write_text("\ufeff s3cret\r\n")

    with served(manager, token_file=theirs) as url:
        with pytest.raises(ConfigurationError, match="PYDRM_ADMIN_TOKEN_FILE must name a file with its token"):
            Client(url).voters.remove("b")
        assert main(["nodes", "remove", "b", "--admin", url]) == Exit.INVALID
        assert manager.voters.names == ["a", "b", "c"]
        assert Client(url, token_file=mine).status() == manager.status()
        monkeypatch.setenv("PYDRM_ADMIN_TOKEN_FILE", str(mine))
        assert main(["nodes", "remove", "b", "--admin", url]) == Exit.OK

    assert manager.voters.names == ["a", "c"]
    assert "s3cret" not in "".join(capsys.readouterr())


def test_tokens_are_replaced_while_the_node_runs(tmp_path: Path) -> None:
    """
    Several tokens can be valid at once, so that clients can switch one by one. Without the file all requests are
    rejected.
    """
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_text("old")
    new.write_text("new")

    with served(FakeManager(), token_file=token_file(tmp_path, "old")) as url:
        seen = []
        for tokens in (["old", "new"], ["new"], []):
            token_file(tmp_path, *tokens)
            for mine in (old, new):
                try:
                    Client(url, token_file=mine).status()
                    seen.append((tokens, mine.name))
                except ConfigurationError:
                    pass

    assert seen == [(["old", "new"], "old"), (["old", "new"], "new"), (["new"], "new")]


def test_any_host_name_is_accepted_with_a_token(tmp_path: Path) -> None:
    """A web page has no token, so DNS rebinding does no harm."""
    with served(FakeManager(), token_file=token_file(tmp_path, "s3cret")) as url:
        asked = [("s3cret", "/v1/status"), ("s3cre", "/v1/status"), ("s3cret é", "/v1/status"), ("", "/v1/watch")]
        assert [status_of(url, *one) for one in asked] == [200, 401, 401, 401]


def test_page_is_public_because_it_prompts_for_the_token(tmp_path: Path) -> None:
    with served(FakeManager(), token_file=token_file(tmp_path, "s3cret")) as url:
        assert [status_of(url, "", path) for path in ("/", "/page/ask.js", "/page/../v1/status")] == [200, 200, 404]


def test_tls_accepts_a_cluster_certificate_or_a_token(certificates: Certificates, tmp_path: Path) -> None:
    manager, ca = FakeManager(), certificates.ca
    tokens = token_file(tmp_path, "s3cret")

    with served(manager, **tls(certificates, "a"), token_file=tokens) as url:
        assert url.startswith("https://")
        for known in (tls(certificates, "ops"), tls(certificates, "a"), {"tls_ca": ca, "token_file": tokens}):
            assert Client(url, **known).status() == manager.status()
        with pytest.raises(ConfigurationError, match="or PYDRM_TLS_CERT, PYDRM_TLS_KEY"):
            Client(url, tls_ca=ca).status()
        with pytest.raises(Unavailable, match="PYDRM_TLS_CA must name"):
            Client(url, token_file=tokens).status()
        with pytest.raises(Unavailable, match="if it expects TLS, use https://"):
            Client(url.replace("https", "http"), token_file=tokens).status()


def test_certificate_of_another_cluster_is_rejected(certificates: Certificates, tmp_path: Path) -> None:
    """It may even have the same CA, as in a agents with one for all."""
    same_ca = Authority("staging", certificates.authority.certificate, certificates.authority.key)
    certificates.make("staging", of="a", by=same_ca)
    certificates.make("foreign", of="a", by=Authority.make("orders", days=5))

    with served(FakeManager(), **tls(certificates, "a")) as url:
        with pytest.raises(ConfigurationError, match="rejected this client's credentials"):
            Client(url, **tls(certificates, "staging")).status()
        with pytest.raises(Unavailable):
            Client(url, **tls(certificates, "foreign")).status()


def test_certificate_of_a_new_ca_is_accepted_immediately(
    certificates: Certificates, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    before = tls(certificates, "a")
    with served(FakeManager(), **before) as url:
        certificates.files("a").key.write_text("half of a key")
        assert Client(url, **tls(certificates, "ops")).status()

        renewed = Certificates(tmp_path)
        renewed.make("a")
        assert Client(url, **tls(renewed, "a")).status()
        with pytest.raises(Unavailable):
            Client(url, **tls(certificates, "ops")).status()

    assert [record.event_name for record in caplog.records] == ["tls.files_unusable", "tls.certificate"]


def test_repair_of_a_token_file_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    token = "a-token-that-is-long-enough"
    with served(FakeManager(), token_file=token_file(tmp_path, token)) as url:
        for lines in ([], [token], [token, "# edited"]):
            token_file(tmp_path, *lines)
            assert status_of(url, token, "/v1/status") == (200 if lines else 401)

    assert [record.levelname for record in caplog.records] == ["ERROR", "WARNING"]


def test_unusable_file_prevents_listening(tmp_path: Path) -> None:
    for access, field in (({"token_file": tmp_path / "none"}, "admin_token_file"), ({"tls_cert": tmp_path}, "tls_key")):
        with pytest.raises(ConfigurationError) as refused:
            AdminServer(FakeManager(), "127.0.0.1:0", **access).listen()
        assert refused.value.field == field


def test_the_settings_of_a_node_restrict_its_api(certificates: Certificates, tmp_path: Path) -> None:
    settings = {"cluster": "orders", "node": "a", "admin": "127.0.0.1:0", **tls(certificates, "a")}
    open_to_all, restricted = Config.load(**settings), Config.load(**settings, admin_tls=True)

    urls = []
    for config in (open_to_all, restricted):
        server = AdminServer.of(FakeManager(), config)
        server.listen()
        urls.append(server.url.partition("://")[0])
        server._socket.close()

    assert urls == ["http", "https"]


def test_a_comment_is_not_a_token(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    tokens = token_file(tmp_path, "#ops", "", "  # the ops team", "s3cret")

    with served(FakeManager(), token_file=tokens) as url:
        assert [status_of(url, token, "/v1/status") for token in ("#ops", "", "s3cret")] == [401, 401, 200]
        assert Client(url, token_file=tokens).status()

    assert "fewer than 16 characters" in caplog.text


@pytest.mark.parametrize(
    ("lines", "error"), [(["#ops"], "has only comments"), (["#ops", "", "s3cret # ops"], "line 3: .* line of its own")]
)
def test_an_error_in_the_token_file_names_its_cause(tmp_path: Path, lines: list[str], error: str) -> None:
    with pytest.raises(ConfigurationError, match=error) as rejected:
        AdminServer(FakeManager(), "127.0.0.1:0", token_file=token_file(tmp_path, *lines)).listen()

    assert "s3cret" not in str(rejected.value)


@pytest.mark.parametrize("address", ["0.0.0.0:0", "[::]:0", "admin.invalid:0"])
def test_a_port_beyond_loopback_is_not_opened_without_authentication(address: str) -> None:
    server = AdminServer(FakeManager(), address)

    with pytest.raises(ConfigurationError, match=r"set admin_token_file or admin_tls.*set probes_bind"):
        server.listen()
    assert server._socket is None


def test_loopback_a_token_or_a_port_for_probes_passes_the_check(tmp_path: Path) -> None:
    tokens = token_file(tmp_path, "s3cret")
    allowed: list[tuple[str, dict[str, Any]]] = [
        ("LOCALHOST:0", {}),
        ("[::1]:0", {}),
        ("0.0.0.0:0", {"token_file": tokens}),
        ("0.0.0.0:0", {"read_token_file": tokens}),
        ("0.0.0.0:0", {"probes_only": True}),
    ]

    assert [AdminServer(FakeManager(), address, **options).check() for address, options in allowed] == [None] * 5


def test_an_app_with_an_open_port_can_be_imported_but_not_started() -> None:
    """A migration job may import the app with the same configuration, but without the token."""
    drm = ResourceManager.load(cluster="orders", node="a", admin="0.0.0.0:8001", insecure=True)

    with pytest.raises(ConfigurationError, match="could change the cluster"):
        asyncio.run(drm.run())


def test_check_rejects_an_open_port_beyond_loopback(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (settings := tmp_path / "pydrm.toml").write_text('[pydrm]\ncluster = "orders"\nnode = "a"\nadmin = "0.0.0.0:8001"')

    assert main(["check", str(settings)]) != 0
    assert "could change the cluster" in capsys.readouterr().err


def test_the_probes_port_serves_nothing_else() -> None:
    paths = ["/livez", "/readyz", "/metrics", "/", "/page/ask.js", "/v1/status", "/v1/watch"]

    async def main(address: str) -> list[int]:
        async with ResourceManager.load(cluster="orders", node="a", probes_bind=address):
            return [await asyncio.to_thread(status_of, address, "", path) for path in paths]

    with Ports() as ports:
        assert asyncio.run(main(f"127.0.0.1:{ports.reserve()}")) == [200, 200, 200, 404, 404, 404, 404]
