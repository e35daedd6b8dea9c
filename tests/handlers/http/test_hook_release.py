"""A graceful release waits for a running hook, which may hold a refresh token that it has not saved yet."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from pydrm import Connect, Hold, HttpPoll, HttpStream, OutgoingRequest, Resource, ResourceManager, Webhook, Websocket
from pydrm.errors import Temporary
from tests.handlers.http_server import site
from tests.support.waiting import until

KINDS = ["websocket", "http_stream", "http_poll", "webhook"]
WAITING = "'oauth' to finish"


def resource(kind: str, url: str) -> Resource:
    if kind == "http_poll":
        return HttpPoll("r", url=url, interval=3600, on_request="oauth")
    if kind == "webhook":
        fields = {"allow": ["127.0.0.0/8"], "secret": "whsec_" + "A" * 32, "delivery": "at_most_once"}
        return Webhook("r", url=url, topics="t", on_request="oauth", **fields)
    if kind == "http_stream":
        return HttpStream("r", url=url, on_connect="oauth")
    return Websocket("r", url=url.replace("http", "ws"), on_connect="oauth")


class App:
    """An app whose hook runs until `may_finish` is set."""

    def __init__(self, **settings: float) -> None:
        self.drm = ResourceManager.load(cluster="test", node="a", lease_ttl=60, close_timeout=0.4, **settings)
        self.steps: list[str] = []
        self.may_finish = asyncio.Event()
        self.drm.on_connect("oauth")(self._hook)
        self.drm.on_request("oauth")(self._hook)

    async def _hook(self, request: Connect | OutgoingRequest) -> None:
        self.steps.append("redeemed")
        await self.may_finish.wait()
        self.steps.append("saved")

    async def start(self, definition: Resource) -> None:
        await self.drm.start()
        await self.drm.add(definition)
        await self.drm.publish("t", 1)
        await until(lambda: self.steps)

    def row(self) -> str:
        return "{state}: {detail}".format(**self.drm.resources()[0])


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("kind", KINDS)
def test_pause_waits_for_the_hook_and_leaves_the_attempt_to_the_next_holder(kind: str) -> None:
    async def scenario() -> None:
        app = App()
        async with site() as server:
            await app.start(resource(kind, server.url))

            await app.drm.pause("r")
            await until(lambda: WAITING in app.row())  # later than close_timeout
            app.may_finish.set()
            await until(lambda: app.row().startswith("paused") and WAITING not in app.row())
            assert (app.steps, server.asked) == (["redeemed", "saved"], [])

            await app.drm.resume("r")
            await until(lambda: server.asked)
            await app.drm.stop()

    asyncio.run(scenario())


@pytest.mark.parametrize(("drain_timeout", "steps"), [(60, ["redeemed", "saved"]), (0.1, ["redeemed"])])
def test_stop_waits_for_the_hook_within_drain_timeout(drain_timeout: float, steps: list[str]) -> None:
    async def scenario() -> None:
        app = App(drain_timeout=drain_timeout)
        await app.start(Websocket("r", url="ws://127.0.0.1:1", on_connect="oauth", open_timeout=300))

        if "saved" in steps:
            asyncio.get_running_loop().call_later(1.1, app.may_finish.set)  # longer than closing may take
        await app.drm.stop()

        assert app.steps == steps

    asyncio.run(scenario())


@pytest.mark.parametrize("slow", ["before yield", "after yield", "fails"])
def test_closing_hooks_run_after_the_hook_that_a_release_waited_for(slow: str) -> None:
    async def scenario() -> None:
        app = App()

        async def step(name: str) -> None:
            if name == slow:
                app.steps.append("waiting")
                await app.may_finish.wait()
            await asyncio.sleep(0.01)
            app.steps.append(name)

        @app.drm.on_connect
        async def enclosing(connect: Connect) -> AsyncIterator[None]:
            if slow == "fails":
                await step("fails")
                raise Temporary("try again", delay=0)
            await step("before yield")
            yield
            await step("after yield")

        @app.drm.on_released
        async def released(hold: Hold) -> None:
            await step("released")

        await app.start(Websocket("r", url="ws://127.0.0.1:1", on_connect="enclosing"))
        await until(lambda: "waiting" in app.steps)

        await app.drm.pause("r")
        await until(lambda: "to finish" in app.row())
        app.may_finish.set()
        await app.drm.stop()

        app.steps.remove("waiting")
        assert app.steps == [*(["fails"] if slow == "fails" else ["before yield", "after yield"]), "released"]

    asyncio.run(scenario())
