"""Checking secret files is cheap, and never holds up a resource for long."""

import asyncio
import threading
from unittest import mock

from pydrm.handlers.fields import secret_files
from pydrm.handlers.fields.secret_files import SecretFiles
from pydrm.handlers.fields.secrets import fetch_reference
from pydrm.system.threads import Pool
from tests.support.waiting import PATIENCE_S


def test_hanging_file_is_read_once_and_blocks_no_other_secret(tmp_path, monkeypatch):
    reads, is_back = [], threading.Event()
    (other := tmp_path / "other").write_text("value")

    def hang(reference):
        reads.append(reference)
        is_back.wait(60)
        return "new"

    async def scenario():
        watchers = [SecretFiles({"file:/token": "old"}) for _ in range(20)]
        try:
            assert not any(await asyncio.gather(*(one.have_changed() for one in watchers)))
            assert await fetch_reference(f"file:{other}") == "value"
        finally:
            is_back.set()
        monkeypatch.setattr(secret_files, "PATIENCE_S", 60.0)
        assert await watchers[0].have_changed()
        assert len(reads) == 1

    monkeypatch.setattr(secret_files, "read_reference", hang)
    monkeypatch.setattr(secret_files, "FRESH_S", 0.0)
    monkeypatch.setattr(secret_files, "PATIENCE_S", 0.01)
    asyncio.run(scenario())


def test_change_waits_until_every_file_can_be_read(tmp_path, monkeypatch):
    async def scenario():
        files = SecretFiles({f"file:{tmp_path / name}": "old" for name in "ab"})
        (tmp_path / "a").write_text("new")
        assert not await files.have_changed()
        (tmp_path / "b").write_text("old")
        assert await files.have_changed()

    monkeypatch.setattr(secret_files, "FRESH_S", 0.0)
    monkeypatch.setattr(secret_files, "PATIENCE_S", 60.0)
    asyncio.run(scenario())


def test_rotation_is_noticed_while_other_files_hang(monkeypatch):
    is_back = threading.Event()

    def read(reference):
        if "mount" in reference:
            is_back.wait()
        return "new"

    async def scenario():
        hanging = SecretFiles({f"file:/mount/{number}": "old" for number in range(20)})
        try:
            assert not await hanging.have_changed()
            monkeypatch.setattr(secret_files, "PATIENCE_S", PATIENCE_S)
            assert await SecretFiles({"file:/local": "old"}).have_changed()
        finally:
            is_back.set()

    monkeypatch.setattr(secret_files, "read_reference", read)
    monkeypatch.setattr(secret_files, "FRESH_S", 0.0)
    monkeypatch.setattr(secret_files, "PATIENCE_S", 0.0)
    asyncio.run(scenario())


def test_file_counts_as_unchanged_while_no_thread_can_be_started(tmp_path, monkeypatch):
    async def scenario():
        (tmp_path / "key").write_text("new")
        files = SecretFiles({f"file:{tmp_path / 'key'}": "old"})
        with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError("can't start new thread")):
            assert not await files.have_changed()
        assert await files.have_changed()

    monkeypatch.setattr(secret_files, "_threads", Pool(1, "test", idle_s=0))
    monkeypatch.setattr(secret_files, "FRESH_S", 0.0)
    monkeypatch.setattr(secret_files, "PATIENCE_S", PATIENCE_S)
    asyncio.run(scenario())
