"""The examples that publish events, judged by what the receiver gets."""

import ast
import asyncio
import contextlib
import hashlib
import hmac
import importlib
import inspect
from functools import partial
from unittest.mock import AsyncMock

import pytest
from aiohttp import web

from pydrm import Message, Permanent, Unavailable, Webhook, Websocket
from tests.handlers.webhook.deliveries import SECRET, delivered, hook, run, verified
from tests.handlers.webhook.receiver import Receiver
from tests.scenarios.docs.pages import blocks
from tests.scenarios.docs.recipes import Server, recipe
from tests.support.waiting import until


async def run_block(containing, page, receiver):
    [code] = [one.code for one in blocks("python") if one.page == "docs/webhooks.md" and containing in one.code]
    code = code.replace('"https://billing.example.com/events"', f'"{receiver.url}", allow=["127.0.0.0/8"]')
    result = eval(compile(code, "webhooks.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), page)
    if inspect.iscoroutine(result):
        await result


@pytest.mark.usefixtures("readable_secrets")
def test_receiver_can_tell_an_order_from_a_refund(monkeypatch):
    monkeypatch.setenv("BILLING_SECRET", SECRET)

    async def scenario(drm, receiver):
        page = {"drm": drm}
        await run_block("BILLING_SECRET", page, receiver)
        await run_block('"ping"', page, receiver)
        await run_block('to="billing"', page, receiver)
        await delivered(drm)

        types = sorted(verified(one)["type"] for one in receiver.received)
        assert types == ["orders.created", "ping", "refunds.created", "refunds.created"]
        assert len(set(receiver.ids)) == 3

    run(scenario)


def test_each_customer_gets_its_own_events_with_its_own_key():
    async def scenario(drm, receiver):
        stored = {}
        page = {"drm": drm, "Webhook": partial(Webhook, allow=["127.0.0.1/32"])}
        page |= {"save_key": AsyncMock(side_effect=stored.__setitem__), "load_key": AsyncMock(side_effect=stored.get)}
        await run_block("def subscribe", page, receiver)
        async with Receiver() as other:
            receivers = {7: receiver, 77: other}
            keys = {customer: await page["subscribe"](customer, one.url) for customer, one in receivers.items()}
            assert await page["subscribe"](7, receiver.url) == keys[7]
            for customer in receivers:
                await drm.publish(f"{customer}.orders.created", {"for": customer})
            await delivered(drm)

        assert keys[7] != keys[77]
        for customer, one in receivers.items():
            assert [verified(request, keys[customer]) for request in one.received] == [{"for": customer}]

    run(scenario)


def test_receiver_verifies_a_github_signature():
    async def scenario(drm, receiver):
        await run_block("X-Hub", {"drm": drm, "load_key": AsyncMock(return_value=b"key")}, receiver)
        await drm.add(hook(receiver, secret=None, on_request="sign_like_github"))
        await drm.publish("orders.paid", {"name": "Zoë"}, event_id="e1")
        await delivered(drm)

        [received] = receiver.received
        headers = received.headers
        assert headers["x-hub-signature-256"] == "sha256=" + hmac.new(b"key", received.body, hashlib.sha256).hexdigest()
        assert (headers["x-shop-event"], headers["x-shop-delivery"]) == ("orders.paid", "e1")
        assert (headers["user-agent"], "webhook-signature" in headers) == ("Shop-Hooks/1.0", False)

    run(scenario)


def test_receiver_gets_a_price_with_its_symbol(monkeypatch, tmp_path, pydrm_message):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYDRM_CLUSTER", "c")
    monkeypatch.setenv("PYDRM_NODE", "a")
    monkeypatch.setattr("logging.basicConfig", lambda **options: None)
    service = importlib.import_module("examples.fastapi_service")

    async def scenario(drm, receiver):
        monkeypatch.setattr(Message, "publish", drm.publish)
        await drm.add(hook(receiver, topics="price.*", ordered=True))
        with pytest.raises(Permanent):
            await service.on_price(pydrm_message({"type": "heartbeat"}))
        # A repeated message, a price that is reached again, and a symbol with a dot.
        for symbol, time in [("btc", 1), ("btc", 1), ("btc", 2), ("brk.b", 1)]:
            await service.on_price(pydrm_message({"price": 100, "time": time}, id=symbol))
        await delivered(drm)

        events = [(event["type"], event["data"]) for event in map(verified, receiver.received)]
        assert events == [("price.reached", {"symbol": symbol, "price": 100}) for symbol in ("btc", "btc", "brk.b")]

    run(scenario)


@pytest.mark.parametrize("fault", ["publish fails", "server closes", "connection drops", "reconnect"])
def test_fast_feed_loses_nothing(monkeypatch, fault):
    """The fault occurs while a publication is pending and the rest of its batch continues."""
    numbers, sockets, publish = range(1, 301), [], Message.publish
    failed = []
    transports = []

    async def feed(request):
        transports.append(request.transport)
        sockets.append(socket := web.WebSocketResponse())
        await socket.prepare(request)
        with contextlib.suppress(ConnectionError):
            for seq in numbers[int(request.query["after"] or 0) :]:
                await socket.send_json({"seq": seq})
                if seq == 200:
                    await socket.send_json({"type": "heartbeat"})
                    await socket.send_json({"type": "heartbeat", "seq": None})
        await socket.receive()
        return socket

    async def scenario():
        async with Receiver() as receiver, recipe("forward", feed) as page:
            drm = page["drm"]

            async def faulty(message, *args, **options):
                if message.data["seq"] == 70 and not failed:
                    failed.append(message)
                    if fault == "server closes":
                        await sockets[0].close()
                    elif fault == "connection drops":
                        transports[0].abort()
                    elif fault == "reconnect":
                        message.hold.reconnect()
                    await asyncio.sleep(0.05)
                    raise Unavailable("no quorum")
                return await publish(message, *args, **options)

            monkeypatch.setattr(Message, "publish", faulty)
            url = page["url"] + "/?after={checkpoint}"
            await drm.add(hook(receiver, topics="trade"))
            await drm.add(Websocket("feed", url=url, decode="json", checkpoint_field="seq", on_message="forward"))
            await until(lambda: drm.get_checkpoint("feed") == numbers[-1])
            await delivered(drm)

            assert sorted(verified(one)["data"]["seq"] for one in receiver.received) == list(numbers)
            assert len(failed) == 1

    asyncio.run(scenario())


def test_fast_feed_sets_aside_a_message_that_is_too_large_to_forward():
    large, set_aside = {"seq": 1, "text": "x" * 300_000}, AsyncMock()

    async def scenario():
        async with Receiver() as receiver, recipe("forward", Server(large, {"seq": 2}).answer) as page:
            drm, page["set_aside"] = page["drm"], set_aside
            await drm.add(hook(receiver, topics="trade"))
            url = page["url"] + "/?after={checkpoint}"
            await drm.add(Websocket("feed", url=url, decode="json", checkpoint_field="seq", on_message="forward"))
            await until(lambda: drm.get_checkpoint("feed") == 2 and receiver.received)

            assert [verified(one)["data"] for one in receiver.received] == [{"seq": 2}]
            assert [call.args[0].data for call in set_aside.await_args_list] == [large]
            assert drm.status()["messages"]["discarded_messages"] == 1

    asyncio.run(scenario())
