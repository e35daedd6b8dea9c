"""FastAPI skips an app's `on_event` handlers if it has a lifespan. The check for that reads its private attributes."""

from contextlib import asynccontextmanager

import pytest
from fastapi import APIRouter, FastAPI
from fastapi.testclient import TestClient

from pydrm import ConfigurationError, ResourceManager

pytestmark = [pytest.mark.costly, pytest.mark.filterwarnings(r"ignore:\s*on_event is deprecated")]


def flush(): ...


@pytest.mark.parametrize("event", ["startup", "shutdown"])
@pytest.mark.parametrize("has_router", [False, True])
def test_app_whose_handler_would_be_skipped_does_not_start(event, has_router):
    app = FastAPI(lifespan=ResourceManager(cluster="orders", node="a").lifespan)
    app.on_event(event)(flush)
    if has_router:
        app.include_router(APIRouter())

    with pytest.raises(ConfigurationError, match="skips on_event handlers such as 'flush'"), TestClient(app):
        pass


def test_handlers_of_an_included_router_still_run():
    app, router, calls = FastAPI(lifespan=ResourceManager(cluster="orders", node="a").lifespan), APIRouter(), []
    router.on_event("startup")(lambda: calls.append("startup"))
    app.include_router(router)

    with TestClient(app):
        assert calls == ["startup"]


def test_lifespan_of_the_app_may_call_its_handlers():
    drm, calls = ResourceManager(cluster="orders", node="a"), []

    @asynccontextmanager
    async def lifespan(app):
        open_pool()
        async with drm.lifespan(app):
            yield

    app = FastAPI(lifespan=lifespan)

    @app.on_event("startup")
    def open_pool():
        calls.append("startup")

    with TestClient(app):
        assert calls == ["startup"]
