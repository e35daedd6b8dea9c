"""Fixtures for the admin page in Debian's Chromium."""

import importlib
from collections.abc import Iterator
from typing import Any

import pytest

from tests.admin.fake_manager import FakeManager
from tests.cli.served import served
from tests.scenarios.acceptance.scenario import PATIENCE_S
from tests.support.servers import needed, program

PATIENCE_MS = 1000 * PATIENCE_S


@pytest.fixture(scope="module")
def tab() -> Iterator[Any]:
    """Shared by all tests of a file, because opening a tab takes Chromium a second of CPU time."""
    try:
        playwright = importlib.import_module("playwright.sync_api")
    except ImportError:
        needed("playwright is not installed (pip install playwright)")
    with playwright.sync_playwright() as driver:
        options = ["--disable-gpu", "--disable-background-networking"]
        browser = driver.chromium.launch(executable_path=program("chromium", "chromium"), args=options)
        tab = browser.new_page()
        tab.set_default_timeout(PATIENCE_MS)
        yield tab
        browser.close()


@pytest.fixture
def page(tab: Any) -> Iterator[Any]:
    """A page that fails the test if it has an error."""
    errors: list[str] = []

    def note(error: object) -> None:
        errors.append(str(error))

    tab.on("pageerror", note)
    tab.set_viewport_size({"width": 1280, "height": 760})
    tab.emulate_media(color_scheme="light")
    yield tab
    # What the next test opens has another port, so it sees nothing of what this one has stored.
    tab.goto("about:blank")
    tab.remove_listener("pageerror", note)
    assert errors == []


@pytest.fixture
def node() -> Iterator[tuple[FakeManager, str]]:
    """Yield a fake node and the URL of its page."""
    manager = FakeManager()
    with served(manager) as url:
        yield manager, url
