"""What test_enum_app.py runs: an app whose Pydantic models have enums. Each process adds one shop of its own."""

import os
from contextlib import asynccontextmanager
from enum import Enum, IntEnum, StrEnum

from fastapi import FastAPI
from pydantic import BaseModel

from pydrm import ResourceManager, Webhook, Websocket, event_id

Topic = Enum("Topic", {"CREATED": "orders.created"}, type=str)
Region = Enum("Region", {"EU": "eu"}, type=str)
Plan = StrEnum("Plan", {"GOLD": "gold"})
Depth = IntEnum("Depth", {"FIVE": 5})


class Shop(BaseModel):
    region: Region
    depth: Depth
    plan: Plan
    topics: list[Topic]


class Order(BaseModel):
    type: Topic
    place: str


SHOP = Shop.model_validate_json('{"region": "eu", "depth": 5, "plan": "gold", "topics": ["orders.created"]}')

drm = ResourceManager(cluster="shops", node="a", data_dir=":memory:")


@drm.on_connect
async def login(connect):
    connect.headers["X-Region"] = Region(connect.resource["region"])


@drm.on_message
async def forward(message):
    shop = message.resource
    order = Order(type=message.data, place=f"{shop['region']}/{shop['depth']}")
    await message.publish(order.type, {"shop": shop.id, **order.model_dump()}, event_id=event_id(shop.id))


def resources(id, server):
    key, values = "whsec_" + "QUJD" * 8, SHOP.model_dump(include={"region", "depth"})
    yield Webhook(f"{id}-hook", url=f"http://{server}/{id}", topics=SHOP.topics, secret=key, allow=["127.0.0.1/32"])
    yield Websocket(
        id, url=f"ws://{server}/{id}", budget=SHOP.plan, on_connect="login", on_message="forward", values=values
    )


@asynccontextmanager
async def lifespan(app):
    async with drm.lifespan(app):
        await drm.add(resources(str(os.getpid()), os.environ["SHOP_SERVER"]), timeout=100)
        yield


app = FastAPI(lifespan=lifespan)
