"""
The protocols of the Slack and Discord recipes in docs/websocket-logins.md, in virtual time.

The fakes are those that the real SDKs use in tests/scenarios/sdks, where the recipes also meet their vendors' errors.
"""

import asyncio

import pytest

from tests.scenarios.sdks.bots import run

IDENTIFY = 2
RESUME = 6
INVALID_SESSION = {"op": 9, "d": False}


def run_connected(scenario, client, **options):
    """Run *scenario* once the first message has been stored."""

    async def connected(bots):
        await bots.start(**options)
        await bots.verify()
        await asyncio.sleep(10)
        await scenario(bots)

    run(connected, client)


@pytest.mark.parametrize("client", ["slack_recipe", "discord_recipe"])
def test_move_during_a_database_outage_loses_nothing(client):
    async def scenario(bots):
        bots.database_is_down = True
        for _ in range(10):
            await bots.vendor.send(bots.ann)

        await bots.drm.uncordon("b")
        await bots.drm.move("ann", "b")
        await bots.until(lambda: bots.ann.consumers() == ["b"])
        bots.database_is_down = False

        await bots.verify()
        # Slack repeats the events that were handed over, because their acknowledgement needs the former socket.
        repeats = range(2, 12) if client == "slack_recipe" else []
        assert bots.stored == [f"ann {number}" for number in (*range(1, 12), *repeats, 12)]

    run_connected(scenario, client, on_two_nodes=True)


@pytest.mark.parametrize("database_is_down", [False, True])
@pytest.mark.parametrize("client", ["slack_recipe", "discord_recipe"])
def test_dropped_connection_reopens_and_loses_no_event(client, database_is_down):
    async def scenario(bots):
        bots.database_is_down = database_is_down
        await bots.vendor.send(bots.ann)
        await asyncio.sleep(1)

        [socket] = bots.ann.connections
        bots.vendor._transports[socket].abort()
        await bots.vendor.send(bots.ann)
        await asyncio.sleep(30)
        # Slack is a live feed, so it reconnects while its events wait in memory.
        waits = database_is_down and client == "discord_recipe"
        assert bots.ann.consumers() == ([] if waits else ["a"])

        bots.database_is_down = False
        await bots.verify()
        assert bots.ann.stored() == {1, 2, 3, 4}

    run_connected(scenario, client)


@pytest.mark.parametrize(("reason", "origin"), [("warning", None), ("link_disabled", "third_party")])
def test_slack_disconnect_leads_to_a_new_url(reason, origin):
    async def scenario(bots):
        await bots.vendor.push(bots.ann, {"type": "disconnect", "reason": reason})
        await asyncio.sleep(10)
        assert bots.row()["origin"] == origin

        await bots.verify()
        assert bots.vendor.requests == ["/api/apps.connections.open", "/link"] * 2

    run_connected(scenario, "slack_recipe")


def test_discord_heartbeats_continue_while_the_database_is_down():
    async def scenario(bots):
        bots.database_is_down = True
        await bots.vendor.send(bots.ann)
        await asyncio.sleep(1)
        bots.vendor.heartbeats.clear()
        await bots.until(lambda: bots.vendor.heartbeats)

        await bots.vendor.push(bots.ann, {"op": 1, "d": None})
        await asyncio.sleep(100)

        # Three regular ones and the requested one, with the number of the last event that was received.
        assert (bots.vendor.heartbeats, bots.vendor.logins) == ([3] * 4, [IDENTIFY])

    run_connected(scenario, "discord_recipe")


def test_discord_session_is_resumed_after_an_unacknowledged_heartbeat():
    async def scenario(bots):
        bots.vendor.acknowledges_heartbeats = False

        await bots.until(lambda: RESUME in bots.vendor.logins)

        await bots.verify()
        assert bots.vendor.logins == [IDENTIFY, RESUME]

    run_connected(scenario, "discord_recipe")


@pytest.mark.parametrize("request_", [{"op": 7, "d": None}, {"op": 9, "d": True}])
def test_discord_session_is_resumed_at_its_own_url(request_):
    async def scenario(bots):
        await bots.vendor.push(bots.ann, request_)
        await asyncio.sleep(10)

        await bots.verify()
        assert (bots.vendor.logins, bots.vendor.requests) == ([IDENTIFY, RESUME], ["/", "/resume"])

    run_connected(scenario, "discord_recipe")


def test_discord_is_reached_if_the_url_of_the_session_fails():
    async def scenario(bots):
        await bots.vendor.fail(502, path="/resume")
        await asyncio.sleep(10)

        await bots.verify()
        assert bots.vendor.requests == ["/", "/resume", "/"]

    run_connected(scenario, "discord_recipe")


def test_expired_discord_session_is_replaced_with_a_warning():
    async def scenario(bots):
        bots.vendor.sessions.clear()
        await bots.vendor.interrupt(bots.ann)
        await asyncio.sleep(20)

        await bots.verify()
        assert bots.vendor.logins == [IDENTIFY, RESUME, IDENTIFY]
        assert sum("may miss events" in record.getMessage() for record in bots.cluster.records) == 1

    run_connected(scenario, "discord_recipe")


def test_occasional_rejected_identify_is_repeated_soon():
    async def scenario(bots):
        log_in = bots.vendor._log_in

        async def reject_once(account, login):
            bots.vendor._log_in = log_in
            await bots.vendor.push(account, INVALID_SESSION)

        for _ in range(2):
            await asyncio.sleep(90)
            bots.vendor.logins.clear()
            bots.vendor._log_in = reject_once

            await bots.vendor.push(bots.ann, INVALID_SESSION)
            await asyncio.sleep(20)

            assert (bots.vendor.logins, bots.row()["state"]) == ([IDENTIFY] * 2, "open")

    run_connected(scenario, "discord_recipe")


@pytest.mark.parametrize("rejection", ["invalid_session", "close_code", "after_ready"])
def test_rejected_identify_is_repeated_within_the_daily_limit_of_discord(rejection):
    async def scenario(bots):
        log_in = bots.vendor._log_in

        async def reject(account, login):
            if rejection == "after_ready":
                await log_in(account, login)
            if rejection == "close_code":
                await bots.vendor.close(account, 4000)
            else:
                await bots.vendor.push(account, INVALID_SESSION)

        bots.vendor._log_in = reject
        await bots.start()
        await asyncio.sleep(60)
        bots.vendor.logins.clear()

        await asyncio.sleep(86400 / 1000 * 3)

        assert bots.vendor.logins == [IDENTIFY] * 2
        assert bots.row()["origin"] == "third_party"

    run(scenario, "discord_recipe")


@pytest.mark.parametrize(
    ("code", "logins", "state"),
    [(4000, [RESUME], "open"), (4008, [RESUME], "open"), (4009, [IDENTIFY], "open"), (4014, [], "failed")],
)
def test_close_code_of_discord_decides_the_next_login(code, logins, state):
    async def scenario(bots):
        await bots.vendor.close(bots.ann, code)

        await asyncio.sleep(60)

        assert (bots.vendor.logins[1:], bots.row()["state"]) == (logins, state)

    run_connected(scenario, "discord_recipe")
