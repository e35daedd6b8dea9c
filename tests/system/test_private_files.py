"""No definition makes a node read its own key, tokens, Raft state or environment."""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from pydrm import Resource, ResourceManager
from pydrm.admin import AdminServer
from pydrm.agent.handles.interface.secret_policy import SecretPolicy
from pydrm.config import Config
from pydrm.handlers.fields.secrets import SecretMissing, read_reference
from pydrm.system.private_files import private_problem, protect, protect_data_dir
from tests.handlers.webhook.receiver import Receiver
from tests.support.certificates import Certificates
from tests.support.waiting import PATIENCE_S, until

NEVER = "may never be read"


def written(path: Path, text: str = "content") -> Path:
    path.write_text(text)
    return path


@pytest.mark.costly
def test_a_node_sends_none_of_its_own_files(tmp_path: Path) -> None:
    """Not even if `readable_directories` allows them. The app's files in the same directories stay readable."""
    certificates = Certificates(tmp_path)
    certificates.make("a")
    files, data = certificates.files("a"), tmp_path / "data"
    config = Config.load(
        cluster="orders",
        node="a",
        data_dir=data,
        lease_ttl=60,
        stall_timeout=60,
        tls_cert=files.cert,
        tls_key=files.key,
        tls_ca=files.ca,
        admin_token_file=written(tmp_path / "tokens"),
        readable_directories=[tmp_path],
    )
    private = [files.key, written(files.ca.with_name("ca.key")), tmp_path / "tokens", written(tmp_path / "other")]

    async def main() -> None:
        async with asyncio.timeout(PATIENCE_S), ResourceManager.from_config(config) as drm, Receiver() as receiver:
            AdminServer(drm, "127.0.0.1:0", token_file=tmp_path / "other")
            private.extend(data.iterdir())
            assert len(private) >= 7
            poll = {"kind": "http_poll", "url": receiver.url, "interval": 600, "method": "POST"}
            for path in private:
                await drm.add(
                    Resource(f"poll {path.name}", **poll, body=f"{{file:{path}}}"),
                    Resource(f"http {path.name}", kind="source.http", url=f"{receiver.url}?k={{file:{path}}}"),
                    Resource(f"file {path.name}", kind="source.file", path=str(path), format="json"),
                )
            await until(lambda: all(NEVER in row["detail"] for row in drm.resources()))
            assert receiver.received == []

            await drm.add(Resource("mine", **poll, body=f"{{file:{written(data / 'snapshot-key')}}}"))
            await until(lambda: len(receiver.received) == 1)

    asyncio.run(main())


@pytest.mark.usefixtures("readable_secrets")
@pytest.mark.parametrize("name", ["key", "identity.json", f"snapshot-{7:020}-2", f"journal-{7:020}.new"])
def test_links_to_private_files_are_rejected(tmp_path: Path, name: str) -> None:
    """The file may be created or replaced after the node has started."""
    (data := tmp_path / "data").mkdir()
    protect(tls_key=data / "key")
    protect_data_dir(data)
    file = written(data / name)
    (tmp_path / "soft").symlink_to(file)
    (tmp_path / "folder").symlink_to(data)
    (tmp_path / "hard").hardlink_to(file)

    with file.open() as opened:
        by_descriptor = [f"/proc/self/fd/{opened.fileno()}"] if sys.platform == "linux" else []
        for path in ("soft", "hard", f"folder/{name}", f"data/../data//{name}", *by_descriptor):
            with pytest.raises(SecretMissing, match=NEVER):
                read_reference(f"file:{os.path.join(tmp_path, path)}")
    assert read_reference(f"file:{written(tmp_path / name)}") == "content"


@pytest.mark.parametrize("folder", ["former", "former-2"])
def test_files_from_before_a_fresh_start_are_private(tmp_path: Path, folder: str) -> None:
    (archive := tmp_path / "data" / folder).mkdir(parents=True)
    protect_data_dir(tmp_path / "data")
    (tmp_path / "hard").hardlink_to(written(archive / "identity.json"))

    assert NEVER in private_problem(archive / "identity.json")
    assert NEVER in private_problem(tmp_path / "hard")
    assert private_problem(written(archive / "notes.txt")) == ""


def test_file_source_cannot_read_a_private_file_without_any_setting(tmp_path: Path) -> None:
    protect(tls_key=written(tmp_path / "key"))

    assert NEVER in SecretPolicy().file_problem(tmp_path / "key")
    assert SecretPolicy().file_problem(written(tmp_path / "list.json")) == ""


def test_opened_file_is_checked_if_a_link_changes(tmp_path: Path) -> None:
    protect(tls_key=written(tmp_path / "key"))

    with (tmp_path / "key").open() as opened:
        assert NEVER in private_problem(written(tmp_path / "harmless"), opened.fileno())


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /proc")
@pytest.mark.usefixtures("readable_secrets")
def test_environment_cannot_be_read_as_a_file(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("/proc/self/environ")
    own = ("self", "thread-self", os.getpid(), "self/root/proc/self")

    for path in (tmp_path / "link", *(f"/proc/{process}/environ" for process in own)):
        with pytest.raises(SecretMissing, match=NEVER):
            read_reference(f"file:{path}")
    assert read_reference("file:/proc/sys/kernel/ostype") == "Linux"
