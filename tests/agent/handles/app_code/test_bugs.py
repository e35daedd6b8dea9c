"""Exceptions of the application reach an error tracker once, and without secrets."""

import asyncio
import json
import logging
import secrets
from collections.abc import Callable, Iterator
from typing import Any

import aiohttp
import httpx
import pytest
import redis
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport
from websockets import ConnectionClosedError

from pydrm import Hold, HttpPoll, HttpStream, Permanent, Resource, ResourceManager, Temporary, Websocket
from pydrm.agent.handles.app_code import bugs
from tests.handlers.http_server import says, site
from tests.support.waiting import until

# Not a literal, because events include the source around each frame.
KEY = secrets.token_hex(12)

Events = list[dict[str, Any]]


@pytest.fixture
def events() -> Iterator[Events]:
    """The events that Sentry would send."""
    captured: Events = []

    class InProcess(Transport):
        def capture_envelope(self, envelope: Any) -> None:
            if (event := envelope.get_event()) is not None:
                captured.append(event)

    integrations = [LoggingIntegration(event_level=logging.ERROR)]
    sentry_sdk.init(
        "http://key@127.0.0.1/1", transport=InProcess, default_integrations=False, integrations=integrations
    )
    yield captured
    sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)
    sentry_sdk.get_isolation_scope().clear_breadcrumbs()


def buggy(credential: str) -> None:
    """Raise with *credential* in a message, a cause, a note, an attribute and a local variable."""
    try:
        raise KeyError(credential)
    except KeyError as cause:
        error = ValueError(f"rejected {credential}")
        error.add_note(f"while using {credential}")
        error.detail = f"rejected {credential}"
        raise error from cause


def run_failing(code: str, fail: Callable[[str], None], count: int = 1, failures: int = 1) -> None:
    """Run *count* resources whose *code* calls *fail* with their secret, until that has happened *failures* times."""
    drm, calls = ResourceManager(cluster="orders", node="a", lease_ttl=30), []

    def call(credential: str) -> None:
        calls.append(credential)
        fail(credential)

    @drm.handler("custom")
    async def handler(hold: Hold) -> None:
        call(hold.resource["password"])

    @drm.handler("closing")
    class Closing:
        def open(self, hold: Hold) -> None: ...

        def close(self, hold: Hold) -> None:
            if not calls:
                call(hold.resource["password"])

    @drm.source("customers")
    class Customers:
        def setup(self, config: Any, api: object) -> None:
            self.config = config
            if code == "setup":
                call(config["password"])

        def fetch_resources(self) -> None:
            call(self.config["password"])

    async def authorize(request: Any) -> None:
        request.headers["Authorization"] = f"Bearer {KEY}"
        call(KEY)

    drm.on_connect("login")(authorize)
    drm.on_request("login")(authorize)

    @drm.on_connect("session")
    async def session(connect: Any) -> Any:
        connect.headers["X-Session"] = KEY
        yield
        call(KEY)

    @drm.on_message()
    async def store(message: Any) -> None:
        if not calls:
            call(message.data)

    async def scenario() -> None:
        async with site() as at, drm:
            at.answer = says(f"data: {KEY}\n\n".encode(), Content_Type="text/event-stream")
            make = {
                "handler": lambda id: Resource(id, kind="custom", password=KEY),
                "close": lambda id: Resource(id, kind="closing", password=KEY),
                "setup": lambda id: Resource(id, kind="source.customers", config={"password": KEY}),
                "fetch_resources": lambda id: Resource(id, kind="source.customers", config={"password": KEY}),
                "on_connect": lambda id: Websocket(id, url=at.url.replace("http", "ws"), on_connect="login"),
                "after yield": lambda id: HttpStream(id, url=at.url, on_connect="session"),
                "on_request": lambda id: HttpPoll(id, url=at.url, interval=0.1, on_request="login"),
                "callback": lambda id: HttpStream(id, url=at.url, headers={"X-Key": KEY}, on_message="store"),
            }[code]
            await drm.add(*[make(f"r{number}") for number in range(count)])
            if code == "close":
                await until(lambda: drm.resources()[0]["state"] == "open")
                await drm.pause("r0")
            await until(lambda: len(calls) >= failures)

    asyncio.run(scenario())


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    "code", ["handler", "close", "setup", "fetch_resources", "on_connect", "after yield", "on_request", "callback"]
)
def test_bug_reaches_sentry_without_secrets(code: str, events: Events, caplog: pytest.LogCaptureFixture) -> None:
    run_failing(code, buggy)
    # The earlier records become its breadcrumbs.
    sentry_sdk.capture_message("done")

    event, _ = events
    *_, cause, error = event["exception"]["values"]
    frame = error["stacktrace"]["frames"][-1]
    assert (event["level"], event["extra"]["resource"]) == ("error", "r0")
    assert (cause["type"], error["type"]) == ("KeyError", "ValueError")
    assert error["value"].replace(" ", "").startswith("rejected{")
    assert (frame["function"], frame["context_line"].strip()) == ("buggy", "raise error from cause")
    assert KEY not in json.dumps(events, default=repr) + caplog.text


@pytest.mark.parametrize("code", ["handler", "fetch_resources", "on_connect"])
def test_bug_of_many_resources_is_logged_once(code: str, events: Events) -> None:
    run_failing(code, buggy, count=5, failures=8)

    assert len(events) == 1


def test_other_bugs_are_logged_at_once_and_repeats_after_the_interval(
    events: Events, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors = [KeyError(), KeyError(), KeyError(), FileNotFoundError(), KeyError()]

    def fail(credential: str) -> None:
        monkeypatch.setattr(bugs, "LOG_INTERVAL_S", 0 if len(errors) == 1 else 600)
        raise errors.pop(0) if errors else Temporary()

    run_failing("handler", fail, count=5, failures=5)

    assert [event["logentry"]["formatted"].partition(" resource=")[0] for event in events] == [
        "the handler raised KeyError",
        "the handler raised FileNotFoundError",
        "the handler raised KeyError (not logged since the last time: 2)",
    ]


@pytest.mark.parametrize("code", ["handler", "fetch_resources", "on_connect"])
def test_network_errors_and_retries_are_not_bugs(code: str, caplog: pytest.LogCaptureFixture) -> None:
    wrapped = RuntimeError("cannot log in")
    wrapped.__cause__ = ConnectionRefusedError()
    errors = [
        ConnectionResetError(),
        TimeoutError(),
        Temporary(),
        Permanent(),
        wrapped,
        ExceptionGroup("tasks", [OSError()]),
        aiohttp.ServerDisconnectedError(),
        asyncio.IncompleteReadError(b"", 1),
        httpx.ReadTimeout(""),
        redis.ConnectionError(),
        ConnectionClosedError(None, None),
    ]

    def fail(credential: str) -> None:
        raise errors.pop() if errors else Temporary()

    run_failing(code, fail, count=len(errors), failures=len(errors))

    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []
