"""
Every wrapper and recipe meets each of its vendor's errors. The troubles of a single vendor follow that table.

In every test, `run` also checks the server's record: one consumer, and nothing acknowledged before it was stored.
"""

import asyncio
import threading

import pytest

from pydrm import Resource
from tests.scenarios.sdks.bots import RECIPES, WRAPPERS, run

CLIENTS = [*WRAPPERS, *RECIPES]
OVER_HTTP = [client for client in CLIENTS if client != "nats"]
FIFTY = [f"bot{number}" for number in range(50)]

every_client = pytest.mark.parametrize("client", CLIENTS)
at_start_and_later = pytest.mark.parametrize("is_running", [False, True], ids=["at_start", "later"])


async def start_with(bots, trouble, is_running, **options):
    """Start the bots, and await *trouble* either before that or once they work."""
    if is_running:
        await bots.start(**options)
        await bots.verify()
        await trouble
    else:
        await trouble
        await bots.start(**options)


async def until_blamed(bots):
    """Wait until the third party is blamed, with a cause that tells the customer something."""
    await bots.until(lambda: bots.row()["origin"] == "third_party")
    assert bots.row()["cause"] != "an error occurred"


@every_client
@at_start_and_later
def test_rejected_token_is_reported_and_can_be_replaced(client, is_running):
    async def scenario(bots):
        await start_with(bots, bots.vendor.revoke(bots.ann), is_running)

        await until_blamed(bots)
        assert "ann-a" not in str(bots.row())
        if client in OVER_HTTP:
            bots.vendor.requests.clear()
            await asyncio.sleep(120)
            assert bots.row()["origin"] == "third_party"
            if client == "telegram_recipe":  # a poll retries a 401, with backoff
                assert len(bots.vendor.requests) < 15
            else:
                assert (bots.row()["state"], bots.vendor.requests) == ("failed", [])

        await bots.vendor.recover()
        await bots.drm.reconnect("ann")
        await bots.verify()

    run(scenario, client)


@pytest.mark.parametrize("client", OVER_HTTP)  # no response of NATS asks for a delay
@at_start_and_later
def test_delay_of_a_rate_limit_is_kept(client, is_running):
    async def scenario(bots):
        await start_with(bots, bots.vendor.fail(429, delay=120), is_running, on_two_nodes=True)
        await bots.drm.uncordon("b")  # it must not try either
        await bots.until(lambda: bots.vendor.rejections)

        await asyncio.sleep(119)
        assert bots.vendor.rejections == 1
        assert bots.row()["origin"] == "third_party"

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, client)


@pytest.mark.parametrize(
    ("client", "status"), [("nats", 503), *((client, status) for client in OVER_HTTP for status in (500, 502))]
)
@at_start_and_later
def test_brief_server_error_heals(client, status, is_running):
    async def scenario(bots):
        await start_with(bots, bots.vendor.fail(status), is_running)

        if client == "discord" and is_running:  # the SDK hides it, as the example says
            await bots.until(lambda: bots.row()["origin"] == "unknown")
        else:
            await until_blamed(bots)
        if is_running and client in OVER_HTTP:
            await bots.vendor.send(bots.ann)

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, client)


@every_client
@at_start_and_later
def test_silent_server_is_noticed_and_nobody_is_blamed(client, is_running):
    async def scenario(bots):
        await start_with(bots, bots.vendor.go_silent(), is_running)

        await bots.until(lambda: bots.row()["origin"], patience_s=180)
        assert bots.row()["origin"] == "unknown"
        if is_running and client in OVER_HTTP:
            await bots.vendor.send(bots.ann)

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, client)


@every_client
def test_fifty_bots_survive_a_server_error_and_one_revoked_token(client):
    async def scenario(bots):
        _, *others = bots.vendor.accounts.values()
        await start_with(bots, bots.vendor.fail(502), is_running=True)
        await bots.until(lambda: not any(account.consumers() for account in others))

        await bots.vendor.recover()
        if client in OVER_HTTP:
            await asyncio.sleep(20)
            assert [account.name for account in others if not account.consumers()] == []
        await bots.verify()

        await bots.vendor.revoke(bots.ann)
        await until_blamed(bots)
        await bots.verify(others)

    run(scenario, client, FIFTY)


@pytest.mark.parametrize("client", OVER_HTTP)
def test_bots_do_not_each_load_certificates_on_the_event_loop(client, certificate_loads):
    """Each load blocks it for tens of milliseconds. In virtual time, a thread pool's jobs would run on the loop too."""

    async def scenario(bots):
        await bots.start()
        await bots.verify()

    run(scenario, client, FIFTY, in_real_time=True)

    assert certificate_loads.count(threading.current_thread()) <= 2


@pytest.mark.parametrize("client", ["aiogram", "telegram", "telegram_recipe"])
def test_telegram_conflict_is_retried_with_backoff(client):
    async def scenario(bots):
        await start_with(bots, bots.vendor.fail(409, path="getUpdates"), is_running=True)

        await asyncio.sleep(120)
        await until_blamed(bots)
        assert bots.vendor.rejections < 40

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, client)


@pytest.mark.parametrize(("status", "origin"), [(500, "third_party"), (502, "third_party"), (None, "unknown")])
def test_aiogram_keeps_trying_in_a_long_outage(status, origin):
    async def scenario(bots):
        await start_with(bots, bots.vendor.fail(status), is_running=True)
        await asyncio.sleep(100)

        bots.vendor.requests.clear()
        await asyncio.sleep(30)
        assert len(bots.vendor.requests) in (5, 6)
        assert (bots.row()["state"], bots.row()["origin"]) == ("retrying", origin)

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, "aiogram")


@pytest.mark.parametrize("client", ["aiogram", "telegram", "slack"])
def test_each_outage_of_a_running_bot_is_logged_once(client):
    async def scenario(bots):
        await bots.start()
        await bots.verify()

        for count in (1, 2):
            await bots.vendor.fail(502)
            await asyncio.sleep(120)
            await bots.vendor.recover()
            await bots.verify()

            found = [one for one in bots.cluster.records if getattr(one, "event_name", "") == "resource.retrying"]
            assert [one.resource for one in found] == ["ann"] * count
            assert "responded with an error" in found[-1].getMessage()

    run(scenario, client)


def test_aiogram_moves_away_from_a_node_that_gets_no_response():
    async def scenario(bots):
        await start_with(bots, bots.vendor.fail(None), is_running=True, on_two_nodes=True)
        await bots.drm.uncordon("b")

        await bots.until(lambda: bots.row()["holder"] == "b")

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, "aiogram")


def test_aiogram_skips_an_update_whose_listener_raises(monkeypatch):
    import aiogram

    async def feed_update(self, bot, update, real=aiogram.Dispatcher.feed_update, **data):
        await real(self, bot, update, **data)
        raise KeyError("a bug")

    async def scenario(bots):
        await bots.start()
        await bots.verify()
        await bots.verify()

        assert bots.stored == ["ann 1", "ann 2"]

    monkeypatch.setattr(aiogram.Dispatcher, "feed_update", feed_update)
    run(scenario, "aiogram")


@pytest.mark.parametrize("status", [401, 500])
def test_slack_acknowledges_nothing_while_only_the_bot_token_fails(status):
    async def scenario(bots):
        await bots.vendor.send(bots.ann)
        await start_with(bots, bots.vendor.fail(status, path="auth.test"), is_running=False)

        await asyncio.sleep(10)

        assert (bots.ann.acknowledged, bots.row()["origin"]) == (set(), "third_party")

    run(scenario, "slack")


@pytest.mark.parametrize("client", ["slack", "discord", "slack_recipe", "discord_recipe"])
def test_routine_reconnect_during_a_database_outage_drops_nothing(client):
    async def scenario(bots):
        await bots.start()
        await bots.verify()
        bots.database_is_down = True
        for _ in range(3):
            await bots.vendor.send(bots.ann)

        await bots.vendor.interrupt(bots.ann)
        await asyncio.sleep(100)
        assert bots.row()["origin"] == "app"
        bots.database_is_down = False

        await bots.verify()
        assert bots.drm.status()["messages"]["dropped_messages"] == 0

    run(scenario, client)


@pytest.mark.parametrize("client", ["discord", "discord_recipe"])
def test_discord_session_survives_a_short_rate_limit(client):
    async def scenario(bots):
        await start_with(bots, bots.vendor.fail(429, delay=10), is_running=True)
        await bots.until(lambda: bots.vendor.rejections)
        await bots.vendor.send(bots.ann)

        await asyncio.sleep(9)
        assert bots.vendor.rejections == 1

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, client)


@pytest.mark.parametrize("client", ["slack", "discord"])
def test_dropped_websocket_is_replaced(client):
    async def scenario(bots):
        await bots.start()
        await bots.verify()

        bots.vendor.drop_websockets()

        await bots.verify()

    run(scenario, client)


def test_discord_shows_a_dropped_connection_and_recovers():
    async def scenario(bots):
        await bots.start()
        await bots.verify()

        bots.vendor.drop_websockets()
        await bots.vendor.fail(None)
        await bots.until(lambda: bots.row()["state"] == "retrying")

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, "discord")


def test_discord_gateway_that_rejects_the_first_handshake_is_retried():
    async def scenario(bots):
        await start_with(bots, bots.vendor.fail(403, path="/"), is_running=False)

        await bots.until(lambda: bots.row()["cause"] == "cannot connect to Discord")
        assert bots.row()["origin"] == "unknown"

        await bots.vendor.recover()
        await bots.verify()

    run(scenario, "discord")


def test_deleted_nats_consumer_is_created_again():
    async def scenario(bots):
        await start_with(bots, bots.vendor.streams.delete_consumer("ann", "ann"), is_running=True)

        await bots.verify()

        assert bots.ann.stored() == {1, 2}

    run(scenario, "nats")


@pytest.mark.parametrize("id", ["ann/orders", "ann.orders"])
def test_id_that_cannot_name_a_nats_consumer_is_reported(id):
    async def scenario(bots):
        await bots.start()

        await bots.drm.add(Resource.from_dict(bots.resource("ann").to_dict() | {"id": id}))

        await bots.until(lambda: "invalid consumer name" in (bots.drm.resource(id)["detail"] or ""))

    run(scenario, "nats")


def test_changed_nats_subject_fails_instead_of_reading_the_old_one():
    async def scenario(bots):
        await bots.start()
        await bots.verify()

        await bots.drm.add(bots.resource("ann", subject="ann.other"))

        await bots.until(lambda: bots.row()["state"] == "failed")
        assert "reads 'ann'" in bots.row()["detail"]

    run(scenario, "nats")
