"""The admin API docs list every route."""

from pathlib import Path
from typing import Any

from pydrm.admin.application import application
from tests.admin.fake_manager import FakeManager


def test_every_route_is_documented() -> None:
    page = (Path(__file__).parents[2] / "docs" / "admin-api.md").read_text()
    manager: Any = FakeManager()
    app = application(manager, own_host="localhost")

    paths = {route.resource.canonical for route in app.router.routes() if route.resource is not None}

    # Those of the page in the browser are for it alone.
    of_browsers = {path for path in paths if path in ("/", "/page/{name}")}
    # Of `/v1/voters/{change}` the page has each change.
    missing = {path for path in paths - of_browsers if f"`{path.partition('{')[0]}" not in page}
    assert of_browsers and missing == set()
