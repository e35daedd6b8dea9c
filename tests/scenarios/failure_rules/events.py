"""
The columns of the matrix. Each is an experiment that reduces what happens in a cell to a few words, and the rule that
says which words are right.
"""

import asyncio
from collections.abc import Callable
from functools import partial

import attrs

from pydrm import Elsewhere, Permanent, Reconnect, Temporary
from tests.scenarios.failure_rules.cell import CLOSE_S, DRAIN_S, PASSWORD
from tests.scenarios.failure_rules.sites import AFTER, MESSAGE, OPENING, RELEASE, REQUEST

HOUR_S = 3600
WORK_S = 3
HOOKS = ("on_connect", "on_request")


@attrs.frozen
class Event:
    """
    Attributes:
        applies: Whether it can happen at a site, in a form.
        rule: The right result of *experiment*.
        is_slow: Whether plain `tox` leaves it out.
    """

    name: str
    experiment: Callable = attrs.field(repr=False)
    applies: Callable = attrs.field(repr=False)
    rule: str
    is_slow: bool


# --- failures --------------------------------------------------------------------------------------------------------


async def raises(error, cell):
    cell.error = error
    await cell.start(is_alone=cell.site.when != RELEASE and not isinstance(error(), Elsewhere))
    result = await {REQUEST: _after_request, RELEASE: _after_release}.get(cell.site.when, _after_failure)(cell)
    if cell.has_exited:
        return "exits" if cell.logged else "exits silently"
    return result


def group_of(*errors):
    """Make the exception of a task group whose heartbeat has failed too."""
    return lambda: ExceptionGroup("tasks", [ConnectionResetError(), ExceptionGroup("", [one() for one in errors])])


async def responds(status, cell):
    cell.server.status = status
    await cell.start()
    return await _after_failure(cell)


async def _after_failure(cell):
    assert await cell.until(lambda: cell.calls, 5), cell.row
    await asyncio.sleep(1)
    rows = []
    await cell.until(lambda: rows.append(cell.row) or cell.holds[-1][1] != "a", 7)
    calls, state = len(cell.calls), cell.row["state"]
    shown = "" if sum(row["state"] != "open" and bool(row["detail"]) for row in rows) > len(rows) / 2 else " silently"
    logged = "" if cell.logged else " silently"
    _check_verdict(cell, [row for row in rows if row["origin"] or row["state"] in ("retrying", "failed", "paused")])
    if cell.holds[-1][1] != "a" or state == "quarantined":
        return "moves"
    if state in ("failed", "paused") or (calls == 1 and state == "retrying" and cell.row["next_try"]):
        await cell.request(cell.drm.reconnect("r1"))
        is_repeated = await cell.until(lambda: len(cell.calls) > calls, 6)
        if state == "retrying":
            return "waits until reconnect" if is_repeated else "waits" + shown
        return "ignores reconnect" if state == "failed" and not is_repeated else state + shown
    if any("reconnecting" in row["detail"] for row in rows):
        return "reopens"
    if calls == 1:
        if cell.site.when == MESSAGE and cell.site.kind != "http_poll" and cell.attempts > 1:
            return "reopens"
        goes_on = cell.later_messages or cell.attempts > 1 or cell.site.when == AFTER
        return "logs" + logged if goes_on and state == "open" else "does nothing"
    if any(row["state"] == "retrying" for row in rows):
        return "retries" + shown
    return "repeats" + logged


def _check_verdict(cell, rows):
    """The *rows* of a failing resource must say since when, where and why."""
    # Handlers and sources call both the third party and the app's own services.
    is_ambiguous = cell.site.name in ("handler", "open") or (
        cell.site.name != "on_assigned" and cell.site.kind.startswith("source") and cell.site.kind != "source.http"
    )
    origin = "third_party" if cell.site.name == "server" else "unknown" if is_ambiguous else "app"
    if (origins := {row["origin"] for row in rows}) - {origin}:
        cell.problems.append(f"the origin is {origins}")
    times = {row[name] for row in rows for name in ("failing_since", "origin_since")}
    if len(times) > 1 or None in times or not all(row["cause"] for row in rows):
        cell.problems.append(f"it has been failing since {times}")


async def _after_request(cell):
    await _until_open(cell)
    if cell.site.name == "on_reconnect":
        told = await cell.request(cell.drm.reconnect("r1"))
        is_reopened = await cell.until(lambda: cell.attempts > 1, 6)
        return (f"caller: {told}" if not is_reopened else "reopens") + (
            "" if cell.logged or told != "accepted" else " silently"
        )
    told = await cell.request(cell.drm.send("r1", "x"))
    cell.error = None
    is_unharmed = await cell.request(cell.drm.send("r1", "x")) == "accepted" and cell.attempts == 1
    return f"caller: {told}" if is_unharmed else "breaks"


async def _after_release(cell):
    await _until_open(cell)
    await cell.drm.move("r1", "b")
    if not await cell.until(lambda: cell.holds[-1][1] == "b", CLOSE_S - 1):
        return "delays the move"
    return "skips other hooks" if not cell.releases else "logs" if cell.logged else "logs silently"


async def reveals_secret(error, cell):
    cell.error = error
    await cell.start()
    assert await cell.until(lambda: cell.calls, 5), cell.row
    await asyncio.sleep(2)
    return "reveals" if PASSWORD in f"{cell.row} {cell.drm.history('r1')} {cell.logged}" else "redacts"


async def reports_outage(cell):
    """The code calls `retrying` with an origin and a cause, and keeps running."""
    cell.report = lambda hold: hold.retrying("boom", origin="third_party", cause=f"{hold.secret(PASSWORD)} is locked")
    await _start_blocked(cell, blocks=1)
    await asyncio.sleep(2)
    row = tuple(cell.row[name] for name in ("state", "detail", "origin", "cause"))
    return "shown" if row == ("retrying", "boom", "third_party", "{redacted} is locked") else str(row)


async def rotates_secret(cell):
    await cell.start()
    await cell.until(lambda: cell.server.accepted, 5)
    await asyncio.sleep(1)
    cell.secret_file.write_text("second-password")
    cell.server.password = "second-password"
    cell.server.drop_connections()
    if cell.site.kind == "webhook":
        await cell.drm.publish("orders", 2)
    has_reread = await cell.until(lambda: "second-password" in cell.server.accepted, 15)
    return "rereads" if has_reread and len(cell.holds) == 1 else "keeps the old one"


# --- slow code -------------------------------------------------------------------------------------------------------


async def hangs(cell):
    await _start_blocked(cell, blocks=1000)
    if await cell.until(lambda: cell.row["detail"], 45):
        return "shown"
    return "reopens" if cell.attempts > 1 and cell.logged else "not shown"


async def waits_for_thread(cell):
    """Another resource's hook has the only thread for longer than this one's timeout."""
    cell.occupies_thread_s = 5
    await cell.start(timeout=2, callback_threads=1)
    await cell.until(lambda: cell.calls, 10)
    await asyncio.sleep(1)
    assert cell.calls[0].began > cell.holds[0][0] + 2, "it did not have to wait"
    return "times out" if "timed out" in cell.logged or "retrying" in cell.logged else "runs"


async def is_released(how, work_s, cell):
    """The code is running when the resource is released, and needs *work_s* more seconds."""
    await _start_blocked(cell, blocks=1, interval=HOUR_S, is_alone=how == "last stop")
    began, node = cell.clock.now(), cell.nodes["a"]
    cell.finish_at = began + work_s
    if how == "move":
        await cell.drm.move("r1", "b")
        await cell.until(lambda: cell.holds[-1][1] == "b", work_s + 5)
    else:
        await node.stop()
    released = cell.holds[-1][0] if how == "move" else cell.clock.now()
    await asyncio.sleep(4)
    call, kind = cell.calls[0], cell.site.kind
    if how != "last stop":
        if cell.holds[-1][1] != "b":
            return "is stuck"
        released = min(released, cell.holds[-1][0])
    # A server notices a little later that its client has left.
    if call.ended is None or call.ended > released + 0.05 * (cell.site.name == "server"):
        return "overlaps"
    if any(other.node == "a" for other in cell.calls[1:]):
        return "starts again"
    if how == "stop" and cell.neighbour_runs[-1][0] > began + 2:
        return "delays the neighbour"
    result = "is cancelled" if call.is_cancelled else "finishes"
    if cell.site.name == "on_assigned" and not call.is_cancelled and "a" not in [node for _, node in cell.releases]:
        return "finishes without on_released"
    if how == "last stop":
        return result
    if cell.site.when == AFTER:
        return result + ", and is repeated" * (cell.attempts > 1)
    if cell.site.when == MESSAGE and kind in ("http_poll", "redis_stream"):
        # The server still has the message. Only an overdue call may be repeated, and a cancelled one must be.
        done = sum(not one.is_cancelled for one in cell.calls)
        return result + {0: ", and is lost", 1: ""}.get(done, "" if work_s > CLOSE_S else ", and is repeated")
    if kind in ("http_poll", "webhook"):
        is_poll_request = (cell.site.name, kind) == ("server", "http_poll")
        done = (
            len(cell.later_messages)
            if is_poll_request
            else cell.attempts - (call.is_cancelled and cell.site.name == "server")
        )
        return result + {0: ", and is lost", 1: ""}.get(done, ", and is repeated")
    return result


async def _start_blocked(cell, blocks, **options):
    cell.blocks = blocks
    await cell.start(**options)
    if cell.site.when in (REQUEST, RELEASE):
        await _until_open(cell)
    if cell.site.when == REQUEST:
        call = cell.drm.send("r1", "x", timeout=60) if cell.site.name == "on_send" else cell.drm.reconnect("r1")
        cell.pending = asyncio.create_task(cell.request(call))
    if cell.site.when != RELEASE:
        assert await cell.until(lambda: cell.calls, 5), cell.row


# --- reconnect -------------------------------------------------------------------------------------------------------


async def reconnects_while_open(cell):
    await cell.start(interval=HOUR_S)
    await _until_open(cell)
    await asyncio.sleep(1)
    return await _reconnect(cell, lambda: cell.attempts, 6)


async def reconnects_while_busy(cell):
    """An attempt that began before the request may use old credentials, so it doesn't serve the request."""
    await _start_blocked(cell, blocks=1, interval=HOUR_S)
    cell.finish_at = cell.clock.now() + 1
    count = (lambda: cell.attempts) if cell.site.when == MESSAGE else lambda: len(cell.calls)
    return await _reconnect(cell, count, 8)


async def reconnects_while_hung(cell):
    """The call would never return. It has run for `drain_timeout`, and has no shorter timeout of its own."""
    await _start_blocked(cell, blocks=1, interval=HOUR_S, timeout=60 if cell.site.name in HOOKS else None)
    await asyncio.sleep(DRAIN_S)
    count = (lambda: cell.attempts) if cell.site.when == MESSAGE else lambda: len(cell.calls)
    return await _reconnect(cell, count, CLOSE_S + 2)


async def reconnects_while_failing(cell):
    if cell.site.name == "server":
        cell.server.status = 500
    else:
        cell.error = KeyError
    await cell.start(interval=HOUR_S, give_up_after=0)
    # The next attempt must not be due anyway.
    if not await cell.until(lambda: (cell.row["next_try"] or 0) > cell.clock.wall() + 4, 60):
        return "shows no next attempt"
    await asyncio.sleep(0.5)
    return await _reconnect(cell, lambda: len(cell.calls), 2)


async def _reconnect(cell, count, seconds):
    before, told = count(), await cell.request(cell.drm.reconnect("r1"))
    if not await cell.until(lambda: count() > before, seconds):
        return "does nothing" if told == "accepted" else f"caller: {told}"
    return "reopens" if len(cell.holds) == 1 or cell.holds[-1][1] == "a" else "moves"


async def _until_open(cell):
    assert await cell.until(lambda: cell.row["state"] == "open", 5), cell.row


# --- the columns -----------------------------------------------------------------------------------------------------


def in_app(site, form):
    return site.name != "server"


def in_thread(site, form):
    return form == "def"


def on_loop(site, form):
    return in_app(site, form) and not in_thread(site, form)


def has_secret(site, form):
    return in_app(site, form) and site.kind not in ("custom", "source.plugin")


def opens_with_hold(site, form):
    return site.name in ("handler", "open", "on_assigned") and may_wait(site, form)


def at_server(site, form):
    return site.name == "server"


def at_http_server(site, form):
    return at_server(site, form) and not site.kind.startswith("redis")


def may_wait(site, form):
    return form != "loop"


def may_hang(site, form):
    """At a release, see `slow move`."""
    return may_wait(site, form) and site.when != RELEASE


def may_overrun(site, form):
    """The code needs longer than `close_timeout`, but not than `drain_timeout`. Closing has only the former."""
    return may_wait(site, form) and site.when != RELEASE


def uses_pool(site, form):
    return form == "def" and site.name in HOOKS


def opens(site, form):
    return site.when == OPENING and site.name not in ("on_assigned", "setup")


def has_connection(site, form):
    """A webhook without a failed delivery has nothing to reconnect."""
    return site.when != RELEASE and site.kind != "webhook"


def is_busy(site, form):
    return has_connection(site, form) and may_wait(site, form) and (opens(site, form) or site.when == MESSAGE)


def is_async_call(site, form):
    """A handler that is not ready is restarted after 35 s instead."""
    return form in ("async", "yield") and site.when in (OPENING, MESSAGE) and site.name not in ("handler", "open")


def _event(name, applies, experiment, *arguments, rule, is_slow=False):
    return Event(name, partial(experiment, *arguments), applies, rule, is_slow)


SLOW_S = DRAIN_S + CLOSE_S + 2

TWO_DELAYS = group_of(partial(Temporary, "boom", delay=0.1), partial(Temporary, "boom", delay=600))
SECRET = partial(ValueError, f"rejected {PASSWORD}")
TWO_SECRETS = group_of(partial(Exception, f"rejected {PASSWORD}"), partial(Temporary, f"rejected {PASSWORD}"))

EVENTS = [
    _event("Temporary", in_app, raises, partial(Temporary, "boom"), rule="retries"),
    _event("delay", in_app, raises, partial(Temporary, "boom", delay=600), rule="waits"),
    _event("Permanent", in_app, raises, partial(Permanent, "boom"), rule="failed"),
    _event("Elsewhere", in_app, raises, partial(Elsewhere, "boom"), rule="moves"),
    _event("Reconnect", in_app, raises, partial(Reconnect, "boom"), rule="reopens"),
    _event("KeyError", in_app, raises, partial(KeyError, "boom"), rule="retries"),
    _event("CancelledError", in_app, raises, asyncio.CancelledError, rule="retries"),
    _event("StopIteration", in_app, raises, StopIteration, rule="retries"),
    _event("exit in thread", in_thread, raises, SystemExit, rule="retries"),
    _event("exit on loop", on_loop, raises, SystemExit, rule="retries"),
    _event("secret in error", has_secret, reveals_secret, SECRET, rule="redacts"),
    _event("grouped delay", in_app, raises, TWO_DELAYS, rule="waits", is_slow=True),
    _event("grouped Permanent", in_app, raises, group_of(partial(Permanent, "boom")), rule="failed"),
    _event("grouped Reconnect", in_app, raises, group_of(partial(Reconnect, "boom")), rule="reopens", is_slow=True),
    _event("grouped secret", has_secret, reveals_secret, TWO_SECRETS, rule="redacts", is_slow=True),
    _event("retrying", opens_with_hold, reports_outage, rule="shown"),
    _event("401", at_server, responds, 401, rule="retries"),
    _event("410", at_http_server, responds, 410, rule="failed"),
    _event("429", at_http_server, responds, 429, rule="waits"),
    _event("503", at_http_server, responds, 503, rule="retries"),
    _event("new secret", at_server, rotates_secret, rule="rereads"),
    _event("hang", may_hang, hangs, rule="shown"),
    _event("full pool", uses_pool, waits_for_thread, rule="runs"),
    _event("move", may_wait, is_released, "move", WORK_S, rule="finishes"),
    _event("stop", may_wait, is_released, "stop", WORK_S, rule="finishes", is_slow=True),
    _event("last stop", may_wait, is_released, "last stop", WORK_S, rule="finishes"),
    _event("overdue move", may_overrun, is_released, "move", CLOSE_S + 1, rule="finishes", is_slow=True),
    _event("slow move", may_wait, is_released, "move", SLOW_S, rule="is cancelled", is_slow=True),
    _event("reconnect open", has_connection, reconnects_while_open, rule="reopens"),
    _event("reconnect busy", is_busy, reconnects_while_busy, rule="reopens"),
    _event("reconnect hung", is_async_call, reconnects_while_hung, rule="reopens"),
    _event("reconnect failing", lambda site, form: site.when == OPENING, reconnects_while_failing, rule="reopens"),
]
