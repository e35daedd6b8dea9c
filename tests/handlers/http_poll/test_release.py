"""What a graceful release does with a running poll, and how a callback delays the next one."""

import asyncio
import time

import pytest
from aiohttp import web

from pydrm import Temporary
from pydrm.testing.held.handle import Held
from tests.handlers.http_poll.inbox import Inbox, noted, resource
from tests.handlers.http_server import site
from tests.support.virtual_time import run_with_virtual_clock
from tests.support.waiting import until


@pytest.mark.parametrize("step", ["request", "callback"])
@pytest.mark.parametrize("finishes", [True, False])
def test_release_waits_for_the_poll_or_leaves_it_due(step, finishes):
    async def scenario():
        inbox, reported, reached, go_on = Inbox(), [], asyncio.Event(), asyncio.Event()

        async def pause_at(here):
            if here == step:
                reached.set()
                await go_on.wait()

        async def reply(request):
            await pause_at("request")
            return web.Response(text="news")

        async def slow(response):
            await pause_at("callback")
            reported.append(response.data)

        inbox.callbacks.register("slow", slow)
        async with site() as at:
            at.answer = reply
            held = Held(inbox.kind, resource(at, interval=3600, on_change="slow"))
            await reached.wait()

            release = asyncio.create_task(held.handle.end(0.05, 60 if finishes else 0.01))
            if finishes:
                await until(lambda: held.handle.detail == "waiting for the poll to finish")
                go_on.set()
            await release

            assert reported == [b"news"] * finishes
            assert (noted(held)["due_s"] > time.time()) == finishes

    asyncio.run(scenario())


def test_unchanged_poll_that_finishes_during_a_release_is_not_left_due():
    async def scenario(clock):
        reached, go_on = asyncio.Event(), asyncio.Event()

        async def response(request):
            if len(at.asked) == 2:
                reached.set()
                await go_on.wait()
            return web.Response(text="the same")

        async with site() as at:
            at.answer = response
            held = Held(Inbox(clock).kind, resource(at, interval=0.1))
            await reached.wait()

            release = asyncio.create_task(held.release(60))
            await until(lambda: noted(held)["wait_s"] == 0)
            go_on.set()
            await release

            assert noted(held)["wait_s"] > 0

    run_with_virtual_clock(scenario)


def test_release_does_not_wait_for_the_retries_of_a_callback():
    async def scenario():
        inbox, calls = Inbox(), []

        async def fails(response):
            calls.append(response)
            raise Temporary("the database is down", delay=0.01 if len(calls) < 3 else 3600)

        inbox.callbacks.register("fails", fails, "retry")
        async with site() as at:
            held = Held(inbox.kind, resource(at, interval=3600, on_change="fails"))
            await until(lambda: len(calls) == 3)

            await held.release(3600)

            assert len(at.asked) == 1
            assert noted(held)["due_s"] <= time.time()

    asyncio.run(scenario())


def test_delay_from_a_callback_postpones_the_next_request_on_any_holder():
    async def scenario():
        inbox = Inbox()

        async def throttled(response):
            raise Temporary("throttled", delay=600)

        inbox.callbacks.register("throttled", throttled)
        async with site() as at:
            held = Held(inbox.kind, resource(at, interval=0.01, on_change="throttled"))
            await until(lambda: held.handle.next_try_ms)
            await held.release()

            assert len(at.asked) == 1
            assert noted(held)["wait_s"] == 600
            assert "seen" not in noted(held)

    asyncio.run(scenario())
