"""Commands default to the node in PYDRM_ADMIN, which tests point at an unused port."""

import socket
from collections.abc import Iterator

import pytest


@pytest.fixture
def unanswered() -> Iterator[str]:
    """The URL of a port that belongs to the test, and at which nothing listens."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{bound.getsockname()[1]}"


@pytest.fixture(autouse=True)
def _no_node_by_default(unanswered: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a command that a test expects to be refused could reach a real node."""
    monkeypatch.setenv("PYDRM_ADMIN", unanswered)
