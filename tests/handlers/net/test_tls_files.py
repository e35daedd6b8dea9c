"""The files that a definition names for TLS must be regular files, and are not touched on the event loop."""

from __future__ import annotations

import asyncio
import os
import ssl
import threading
from pathlib import Path
from typing import Any

import pytest

from pydrm import Resource
from pydrm.handlers.net import tls
from tests.sources.build import detail, manager
from tests.waiting import until


@pytest.mark.parametrize(
    "fields",
    [
        {"kind": "websocket", "url": "wss://127.0.0.1:1/"},
        {"kind": "http_poll", "url": "https://127.0.0.1:1/", "interval": 1},
        {"kind": "source.http", "url": "https://127.0.0.1:1/"},
    ],
)
def test_a_pipe_fails_only_its_resource(fields: dict[str, Any], tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")

    async def scenario() -> None:
        async with manager() as drm:
            await drm.add(Resource("r", tls_ca=str(tmp_path / "pipe"), **fields))
            await until(lambda: f"tls_ca {tmp_path}/pipe: it is not a regular file" in detail(drm, "r"))

    asyncio.run(scenario())


def test_files_are_loaded_in_a_thread_and_again_when_they_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads = []
    monkeypatch.setattr(ssl, "create_default_context", lambda cafile: threads.append(threading.current_thread()))
    path, contexts = tmp_path / "ca.pem", tls.TlsContexts()

    for content in ("one", "another"):
        path.write_text(content)
        for _ in range(2):
            asyncio.run(contexts.of(tls_ca=str(path)))

    assert len(threads) == 2
    assert threading.current_thread() not in threads
