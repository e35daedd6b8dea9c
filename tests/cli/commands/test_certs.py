"""`pydrm certs`: makes files that nodes can use, and does not overwrite them by accident."""

import json
import stat
import sys
import tomllib
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from pydrm.cli import authority
from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from pydrm.engine import TlsFiles
from pydrm.engine.links.channel import Certificate, proven
from pydrm.engine.links.tls import Tls


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "certs"


def certs(*arguments: object) -> int:
    return main(["certs", *map(str, arguments)])


def made(directory: Path, *nodes: str, cluster: str = "orders") -> None:
    assert certs("init", "--dir", directory, "--cluster", cluster) == Exit.OK
    for node in nodes:
        assert certs("node", node, "--dir", directory) == Exit.OK


def loaded(directory: Path, node: str, cluster: str = "orders") -> Tls:
    tls = Tls(TlsFiles(directory / f"{node}.pem", directory / f"{node}.key", directory / "ca.pem"), cluster, node)
    tls.load()
    return tls


def shown(capsys: pytest.CaptureFixture[str], file: Path) -> dict[str, object]:
    capsys.readouterr()
    assert certs("show", file, "--json") == Exit.OK
    [certificate] = json.loads(capsys.readouterr().out)
    assert isinstance(certificate, dict)
    return certificate


def days_left(certificate: dict[str, object]) -> float:
    return (datetime.fromisoformat(str(certificate["until"])) - datetime.now(UTC)) / timedelta(days=1)


def test_generated_certificates_trust_each_other(directory: Path):
    """For every name that a node may have."""
    made(directory, "a", "B_2.x-y", ".")

    a, b, dot = (loaded(directory, name) for name in ("a", "B_2.x-y", "."))

    assert [tls.problem for tls in (a, b, dot)] == ["", "", ""]
    seen: Certificate = proven(a.channel(dials=True), b.channel(dials=False))
    assert (seen.cluster, seen.node) == ("orders", "a")
    assert proven(dot.channel(dials=True), a.channel(dials=False)).node == "."


def test_it_prints_the_lines_for_the_configuration(directory: Path, capsys: pytest.CaptureFixture[str]):
    """They can be pasted as they are."""
    made(directory)
    capsys.readouterr()
    certs("node", "a", "--dir", directory)

    assert tomllib.loads(capsys.readouterr().out) == {
        "tls_cert": str(directory / "a.pem"),
        "tls_key": str(directory / "a.key"),
        "tls_ca": str(directory / "ca.pem"),
    }


def test_the_certificate_of_a_client_is_not_that_of_a_node(directory: Path, capsys: pytest.CaptureFixture[str]):
    """Its owner may change everything by the admin API, but cannot vote or hold resources."""
    made(directory, "b")
    capsys.readouterr()
    assert certs("client", "a", "--dir", directory) == Exit.OK

    assert capsys.readouterr().out.splitlines()[1:] == [
        f"export PYDRM_TLS_CERT={directory / 'a.pem'}",
        f"export PYDRM_TLS_KEY={directory / 'a.key'}",
        f"export PYDRM_TLS_CA={directory / 'ca.pem'}",
    ]
    assert shown(capsys, directory / "a.pem")["names"] == ["pydrm-client://orders/a"]
    a, b = loaded(directory, "a"), loaded(directory, "b")
    assert "is not for TLS clients and servers" in a.problem
    assert "does not name one node" in b.rejection_reason(proven(a.channel(dials=True), b.channel(dials=False)), "")


def test_only_the_owner_can_read_a_key(directory: Path):
    """This holds from the moment when the file exists, and no temporary file stays beside it."""
    made(directory, "a")
    modes = {file.name: oct(stat.S_IMODE(file.stat().st_mode)) for file in directory.iterdir()}

    assert modes["ca.key"] == modes["a.key"] == "0o600"
    assert sorted(modes) == ["a.key", "a.pem", "ca.key", "ca.pem"]


def test_show_prints_the_contents_of_a_certificate(directory: Path, capsys: pytest.CaptureFixture[str]):
    """The serial number looks as in the log of a node."""
    made(directory, "a")
    ca, a = shown(capsys, directory / "ca.pem"), shown(capsys, directory / "a.pem")
    tls = loaded(directory, "a")

    assert (ca["names"], ca["ca"]) == (["pydrm://orders"], True)
    assert (a["names"], a["ca"]) == (["pydrm://orders/a"], False)
    assert a["issuer"] == ca["subject"]
    assert a["serial"] == proven(tls.channel(dials=True), tls.channel(dials=False)).serial
    assert 3649 < days_left(ca) <= 3650
    assert 364 < days_left(a) <= 365
    certs("show", directory / "a.pem")
    assert "pydrm://orders/a (a node)" in capsys.readouterr().out


def test_certificates_are_valid_for_the_given_days_but_not_longer_than_their_ca(
    directory: Path, capsys: pytest.CaptureFixture[str]
):
    """Days may be fractions, for certificates that are renewed often."""
    certs("init", "--dir", directory, "--cluster", "orders", "--days", 10)
    certs("node", "a", "--dir", directory, "--days", 0.5)
    certs("node", "b", "--dir", directory, "--days", 100)

    assert 0.4 < days_left(shown(capsys, directory / "a.pem")) <= 0.5
    assert shown(capsys, directory / "b.pem")["until"] == shown(capsys, directory / "ca.pem")["until"]


def test_nothing_is_overwritten_without_force(directory: Path, capsys: pytest.CaptureFixture[str]):
    """Losing the CA means a new certificate for every node."""
    made(directory, "a")
    before = {file: file.read_bytes() for file in directory.iterdir()}
    codes = [certs("init", "--dir", directory, "--cluster", "x"), certs("node", "a", "--dir", directory)]

    assert codes == [Exit.CONFLICT, Exit.CONFLICT]
    assert "use --force to overwrite it" in capsys.readouterr().err
    assert {file: file.read_bytes() for file in directory.iterdir()} == before
    assert certs("node", "a", "--dir", directory, "--force") == Exit.OK
    assert (directory / "a.pem").read_bytes() != before[directory / "a.pem"]
    assert (directory / "ca.pem").read_bytes() == before[directory / "ca.pem"]
    assert loaded(directory, "a").problem == ""


def test_the_cluster_may_come_from_the_environment(directory: Path, monkeypatch: pytest.MonkeyPatch):
    """The variable is the one that nodes read."""
    monkeypatch.delenv("PYDRM_CLUSTER", raising=False)
    assert certs("init", "--dir", directory) == Exit.USAGE
    monkeypatch.setenv("PYDRM_CLUSTER", "invoices")

    assert certs("init", "--dir", directory) == Exit.OK
    assert certs("node", "a", "--dir", directory) == Exit.OK
    loaded(directory, "a", "invoices")


@pytest.mark.parametrize("name", ["../a", "a/b", "", "ca", "two words", "x" * 65])
def test_invalid_node_name_is_rejected(directory: Path, name: str):
    """A node called `ca` would overwrite the CA's files."""
    made(directory)
    before = sorted(directory.parent.rglob("*"))

    assert certs("node", name, "--dir", directory) == Exit.USAGE
    assert sorted(directory.parent.rglob("*")) == before


def test_a_missing_or_wrong_ca_is_named(directory: Path, capsys: pytest.CaptureFixture[str]):
    """The error has the file and the reason."""
    missing = certs("node", "a", "--dir", directory)
    errors = [capsys.readouterr().err]
    made(directory, "a")
    (directory / "ca.key").write_bytes((directory / "a.key").read_bytes())
    foreign = certs("node", "b", "--dir", directory)
    errors.append(capsys.readouterr().err)
    (directory / "ca.pem").write_bytes((directory / "a.pem").read_bytes())
    no_ca = certs("node", "b", "--dir", directory)
    errors.append(capsys.readouterr().err)
    (directory / "ca.pem").write_bytes(b"nonsense")
    nonsense = certs("show", directory / "ca.pem")
    errors.append(capsys.readouterr().err)

    assert [missing, foreign, no_ca, nonsense] == [Exit.INVALID] * 4
    assert f"{directory / 'ca.pem'}: No such file" in errors[0]
    assert "the key does not match the certificate" in errors[1]
    assert "not the CA of a pydrm cluster" in errors[2]
    assert str(directory / "ca.pem") in errors[3]


def test_without_cryptography_the_error_names_the_extra_to_install(
    directory: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    """Nodes do not need `cryptography`."""
    for name in [name for name in sys.modules if name.partition(".")[0] == "cryptography"]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.delitem(sys.modules, "pydrm.cli.authority", raising=False)
    monkeypatch.setattr("pydrm.cli.authority", None, raising=False)
    monkeypatch.delattr("pydrm.cli.authority")
    monkeypatch.setattr(sys, "meta_path", [Without(), *sys.meta_path])

    assert certs("init", "--dir", directory, "--cluster", "orders") == Exit.FAILURE
    assert "pip install 'pydrm[tls]'" in capsys.readouterr().err
    assert not directory.exists()


class Without:
    """Hides an installed `cryptography`."""

    def find_spec(self, name: str, *_: object) -> None:
        if name.partition(".")[0] == "cryptography":
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)


def test_json_names_the_files(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert certs("init", "--dir", directory, "--cluster", "orders", "--json") == Exit.OK
    authority = json.loads(capsys.readouterr().out)
    assert certs("node", "a", "--dir", directory, "--json") == Exit.OK
    node = json.loads(capsys.readouterr().out)

    assert (authority["cluster"], Path(authority["cert"]).exists()) == ("orders", True)
    assert (node["node"], node["cluster"], node["tls_key"]) == ("a", "orders", str(directory / "a.key"))


@pytest.mark.parametrize("signer", ["old", "new"])
def test_bundle_signs_with_the_ca_of_the_key(
    tmp_path: Path, signer: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
):
    made(tmp_path / "new")
    monkeypatch.setattr(authority, "_BACKDATED", timedelta(days=1))
    made(tmp_path / "old")
    files = {name: tmp_path / name / "ca.pem" for name in ("old", "new")}
    names = {shown(capsys, file)["subject"]: name for name, file in files.items()}
    files[signer].write_bytes(b"".join(file.read_bytes() for file in files.values()))

    assert certs("node", "a", "--dir", tmp_path / signer) == Exit.OK

    assert ("has a newer CA" in capsys.readouterr().err) is (signer == "old")
    assert names[shown(capsys, tmp_path / signer / "a.pem")["issuer"]] == signer


def test_expired_ca_issues_nothing(directory: Path, capsys: pytest.CaptureFixture[str]):
    certs("init", "--dir", directory, "--cluster", "orders", "--days", 1e-12)

    assert certs("node", "a", "--dir", directory) == Exit.INVALID

    assert "the CA expired on" in capsys.readouterr().err
    assert not (directory / "a.pem").exists()
