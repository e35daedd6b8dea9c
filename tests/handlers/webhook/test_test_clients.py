"""A test event from another node, from `Client` and from the command line."""

import asyncio
import json
from datetime import UTC, datetime, timedelta

import pytest
from aiohttp import web

from pydrm import Client, ClusterRefused
from pydrm.admin import AdminServer
from pydrm.agent.relay import trial_requests
from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from tests.handlers.webhook.customer import Receiver, ping
from tests.handlers.webhook.customer import hook as customer_hook
from tests.handlers.webhook.deliveries import SECRET, hook, run, verified
from tests.scenarios.built_in_kinds.cluster import with_cluster


@with_cluster
async def test_holder_sends_the_test_of_another_node_also_after_a_move(cluster):
    receiver = Receiver()
    url = f"http://{await cluster.serve_http(receiver.respond)}/"
    a, b = await cluster.start_pair(lambda drm: None)
    await b.add(customer_hook(url))

    assert (await ping(b)).body == "thanks"
    first = b.resource("hook")
    await b.uncordon("b")
    await b.move("hook", "b")
    await asyncio.sleep(1)
    assert (await ping(a)).body == "thanks"
    second = b.resource("hook")

    assert (first["holder"], second["holder"]) == ("a", "b")
    assert [int(one.headers["pydrm-token"]) for one in receiver.tests] == [first["token"], second["token"]]
    assert b.status()["event_store"]["events"] == 0


def test_client_returns_the_attempt(monkeypatch):
    monkeypatch.setattr(trial_requests, "SPACING_S", 3600)

    async def scenario(drm, receiver):
        receiver.answer = lambda received: web.Response(status=404, text="später")
        await drm.add(hook(receiver))
        async with AdminServer(drm, "127.0.0.1:0") as server:
            test = Client(server.url).webhooks.test
            attempt = await asyncio.to_thread(test, "hook", "ping", b'{"a": 1}', content_type="application/json")
            with pytest.raises(ClusterRefused) as again:
                await asyncio.to_thread(test, "hook", "ping", {})

        [received] = receiver.received
        assert (verified(received), received.headers["content-type"]) == ({"a": 1}, "application/json")
        assert (attempt.resource, attempt.event_id) == (hook(receiver), received.id)
        assert (attempt.outcome, attempt.status, attempt.body) == ("failed", 404, "später")
        assert abs(attempt.started_at - datetime.now(UTC)) < timedelta(hours=1)
        assert again.value.reason == "rate-limited"

    run(scenario)


def test_client_rejects_a_missing_webhook():
    async def scenario(drm, receiver):
        async with AdminServer(drm, "127.0.0.1:0") as server:
            with pytest.raises(ClusterRefused) as rejected:
                await asyncio.to_thread(Client(server.url).webhooks.test, "hook", "ping", {})
            assert rejected.value.reason == "not-found"

    run(scenario)


def test_command_shows_the_result_and_fails_with_the_receiver(capsys):
    async def scenario(drm, receiver):
        await drm.add(hook(receiver, "good"), hook(receiver, "bad"))
        async with AdminServer(drm, "127.0.0.1:0") as server:

            async def command(*words):
                code = await asyncio.to_thread(main, ["webhooks", "test", *words, "ping", "{}", "--admin", server.url])
                return code, capsys.readouterr().out

            code, printed = await command("--json", "good")
            assert (code, json.loads(printed)["status"], SECRET in printed) == (Exit.OK, 204, False)

            receiver.answer = lambda received: web.Response(status=500)
            code, printed = await command("bad")
            assert (code, printed.splitlines()[1].split()[1:3]) == (Exit.FAILURE, ["failed", "500"])
            assert (await command("missing"))[0] == Exit.CONFLICT

    run(scenario)
