"""The surface of a running node: admin API routes, response fields and method results."""

import asyncio
import itertools
import re
from collections.abc import Iterator
from typing import Any

import aiohttp

from pydrm import Hold, Resource, ResourceManager
from pydrm.admin import AdminServer
from pydrm.admin.application import application
from tests.scenarios.compatibility.definitions import SECRET
from tests.scenarios.compatibility.python_names import Facts, class_facts
from tests.scenarios.compatibility.receiver import Receiver

# In order; each answer's fields are on the list, and so are those of a refusal.
REQUESTS: list[tuple[str, str, Any]] = [
    ("POST", "/v1/resources", [{"id": "added", "kind": "echo"}]),
    ("POST", "/v1/resources/pause", {"ids": ["added"], "reason": "for now"}),
    ("POST", "/v1/resources/resume", {"ids": ["added"]}),
    ("POST", "/v1/send", {"id": "kept", "text": "hello"}),
    ("POST", "/v1/send", {"id": "kept", "base64": "aGVsbG8="}),
    ("POST", "/v1/events", {"topic": "trades", "payload": {"price": 1}, "event_id": "evt_1"}),
    ("POST", "/v1/budgets", {"group": "api.example.com", "connections": 10}),
    ("GET", "/v1/status", None),
    ("GET", "/v1/nodes", None),
    ("GET", "/v1/resources", None),
    ("GET", "/v1/budgets", None),
    ("GET", "/v1/webhooks/failed?resource=hook", None),
    ("POST", "/v1/webhooks/replay", {"resource": "hook", "event_ids": None}),
    ("POST", "/v1/budgets/remove", {"group": "api.example.com"}),
    ("POST", "/v1/resources/remove", {"ids": ["added"]}),
    ("POST", "/v1/resources/remove?timeout=5", {"ids": ["never there"]}),
    ("POST", "/v1/voters/replace", {"name": "a"}),
]

# What the object that a source's `setup` is given has for it.
OF_API = ("add", "fetch_soon", "remove", "resource")


def running_node_facts() -> Facts:
    """A cluster of one in memory, on loopback."""
    yield from asyncio.run(_seen()).items()


async def _seen() -> dict[str, str]:
    facts: dict[str, str] = {}
    manager = ResourceManager(cluster="orders", node="a", data_dir=":memory:")
    apis: list[object] = []

    @manager.handler("echo")
    async def echo(hold: Hold) -> None:
        async def send(data: str | bytes) -> None: ...

        hold.on_send(send)
        hold.ready()
        await asyncio.Event().wait()

    @manager.source("customers")
    class Customers:
        def setup(self, config: object, api: object) -> None:
            apis.append(api)

        def fetch_resources(self) -> None: ...

    async with Receiver(500) as receiver, manager, AdminServer(manager, "127.0.0.1:0") as admin:
        hook = {
            "url": receiver.url,
            "topics": "orders",
            "secret": SECRET,
            "allow": ["127.0.0.0/8"],
            "delivery": "at_most_once",
        }
        resources = [
            Resource("kept", kind="echo"),
            Resource("hook", kind="webhook", **hook),
            Resource("listed", kind="source.customers"),
        ]
        added = await manager.add(resources)
        await manager.publish("orders", b"one")
        while not (failed := await manager.webhooks.failed()) or not apis or not _is_open(manager, "kept"):
            await asyncio.sleep(0.01)
        returned = {
            "drm.add()[0]": added[0],
            "drm.send()": await manager.send("kept", b"hello"),
            "drm.webhooks.failed()[0]": failed[0],
        }
        for path, value in returned.items():
            facts.update(class_facts(path, type(value)))
        facts.update((f"the api of a source.{name}", "there") for name in OF_API if hasattr(apis[0], name))
        async with aiohttp.ClientSession(admin.url) as client:
            for method, path, body in REQUESTS:
                async with client.request(method, path, json=body) as answer:
                    route = f"{method} {path.partition('?')[0]}"
                    what = "answers" if answer.status == 200 else f"refuses with {answer.status} and"
                    facts.update((f"{route} {what} {field}", "field") for field in _fields(await answer.json()))
    for route in application(manager, own_host="127.0.0.1").router.routes():
        if route.method != "HEAD" and route.resource is not None:
            facts.update((f"{route.method} {path}", "route") for path in _paths(route.resource.get_info()))
    return facts


def _is_open(manager: ResourceManager, id: str) -> bool:
    return any(view.resource == id and view.state == "open" for view in manager.assignments())


def _fields(answer: Any, path: str = "") -> Iterator[str]:
    if isinstance(answer, dict):
        for name, value in answer.items():
            yield from _fields(value, f"{path}.{name}" if path else name)
    elif isinstance(answer, list) and answer:
        yield from _fields(answer[0], f"{path}[]")
    else:
        yield path


def _paths(route: Any) -> Iterator[str]:
    """Return the paths of *route*, several if one of its parts may be one of several words."""
    if "path" in route:
        yield route["path"]
        return
    parts = re.split(r"\(\?P<\w+>([^)]*)\)", route["pattern"].pattern)
    yield from ("".join(path).replace("\\", "") for path in itertools.product(*(part.split("|") for part in parts)))
