"""Checked by mypy, never run. Each `type: ignore` marks a mistake that it must find; an unused one is an error."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

from pydrm import BlockingConnect, Connect, Message, ResourceManager, Websocket

drm = ResourceManager.load("pydrm.toml", cluster="orders", node=None, lease_ttl="5s", sources=[{"id": "links"}])
ResourceManager.load(lease_tll=5)  # type: ignore[call-arg]
ResourceManager.load(role="observer")  # type: ignore[arg-type]


@drm.on_connect
async def plain(connect: Connect) -> None: ...


@drm.on_connect("generator")
async def generator(connect: Connect) -> AsyncIterator[None]:
    yield


@drm.on_connect("manager")
@asynccontextmanager
async def manager(connect: Connect) -> AsyncIterator[None]:
    yield


@drm.on_connect("message")  # type: ignore[type-var]
async def message(message: Message) -> None: ...


@drm.on_connect
def blocking(connect: Connect) -> None: ...


@drm.on_connect
async def login(connect: Connect) -> None:
    socket = await connect.open()
    socket.send("auth")  # type: ignore[unused-coroutine]


@drm.on_connect
def blocking_login(connect: BlockingConnect) -> None:
    connect.open().send("auth")


@drm.source("links")
class Links:
    async def fetch_resources(self) -> list[Websocket]:
        return []


@drm.source
class Rows:
    def fetch_resources(self) -> Iterator[dict[str, str]]:
        yield {}


@drm.source("misspelt")  # type: ignore[type-var]
class Misspelt:
    def fetch(self) -> list[Websocket]:
        return []
