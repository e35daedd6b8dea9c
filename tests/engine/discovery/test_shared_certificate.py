"""Identical replicas share one certificate, which named nodes neither use nor accept."""

from pathlib import Path

import pytest

from pydrm import ConfigurationError
from pydrm.cli.main import main
from pydrm.engine.links.channel import proven
from pydrm.engine.links.tls import Tls, TlsFiles
from pydrm.system.tls_context import ANY_REPLICA


@pytest.fixture(autouse=True)
def certificates(tmp_path: Path) -> None:
    for command in (["init", "--cluster", "orders"], ["replicas"], ["node", "a"]):
        assert main(["certs", *command, "--dir", str(tmp_path)]) == 0


def loaded(directory: Path, file: str, node: str) -> Tls:
    tls = Tls(TlsFiles(directory / f"{file}.pem", directory / f"{file}.key", directory / "ca.pem"), "orders", node)
    tls.load()
    return tls


def test_each_kind_of_node_accepts_only_its_own_kind_of_certificate(tmp_path: Path):
    replica, named = loaded(tmp_path, "replicas", ANY_REPLICA), loaded(tmp_path, "a", "a")
    shared, own = (proven(tls.channel(dials=True), tls.channel(dials=False)) for tls in (replica, named))

    assert replica.rejection_reason(shared, "web-1a2b3c4d") == ""
    assert "pydrm certs replicas" in replica.rejection_reason(own, "")
    assert "pydrm certs replicas" in named.rejection_reason(shared, "b")


@pytest.mark.parametrize(("file", "node", "remedy"), [("a", ANY_REPLICA, "replicas"), ("replicas", "a", "node a")])
def test_the_wrong_kind_is_rejected_at_the_start(tmp_path: Path, file: str, node: str, remedy: str):
    with pytest.raises(ConfigurationError, match=f"Make one with `pydrm certs {remedy}`"):
        loaded(tmp_path, file, node)
