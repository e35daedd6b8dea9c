"""Routes for diagnosing resources: their history, their traffic, and the explanation of their states."""

import asyncio
from functools import partial

from aiohttp import web

from pydrm.admin.requests.answers import MANAGER, answer, answer_of
from pydrm.admin.requests.bodies import id_in, timeout_of
from pydrm.admin.requests.read_only import IS_READ_ONLY
from pydrm.errors import ClusterRefused, ConfigurationError

__all__ = ["ROUTES", "WAIT_MAX_S"]

ROUTES = web.RouteTableDef()

WAIT_MAX_S = 30.0

_POLL_INTERVAL_S = 0.1
_HOLDER_TIMEOUT_S = 1.0


@ROUTES.get("/v1/history")
async def _history(request: web.Request) -> web.Response:
    """Return history entries. With ?wait, long-poll until there is an entry or that time has elapsed."""
    after, since, wait_s = (_number(request, name) for name in ("after", "since", "wait"))
    read = partial(
        request.app[MANAGER].history,
        request.query.get("id"),
        after=int(after) if after is not None else None,
        since=since,
    )
    until = asyncio.get_running_loop().time() + min(wait_s or 0.0, WAIT_MAX_S)
    while asyncio.get_running_loop().time() < until and not read():  # noqa: ASYNC110 (no event to wait on)
        await asyncio.sleep(_POLL_INTERVAL_S)
    return await answer_of(read)


@ROUTES.get("/v1/resources/why")
async def _why(request: web.Request) -> web.Response:
    id = id_in(request)
    try:
        return answer(request.app[MANAGER].why(id))
    except ClusterRefused as error:
        if error.reason != "not-found" or not IS_READ_ONLY.get():
            raise
        # The message may say why a source skipped this id, and quote the definition.
        raise ClusterRefused(f"there is no resource {id!r}", reason=error.reason) from None


@ROUTES.get("/v1/activity")
async def _activity(request: web.Request) -> web.Response:
    manager = request.app[MANAGER]
    ids = None if request.query.get("all") == "true" else request.query.getall("id", [])
    timeout = timeout_of(request) if "timeout" in request.query else _HOLDER_TIMEOUT_S
    activity = await manager.activity(ids, timeout=timeout)
    return await answer_of(lambda: activity)


def _number(request: web.Request, name: str) -> float | None:
    """Return the numeric query parameter *name*, or None if absent. Raise ConfigurationError if it is invalid."""
    text = request.query.get(name)
    try:
        number = float(text) if text is not None else None
    except ValueError:
        number = -1.0
    if number is not None and not 0 <= number < 2**63:
        raise ConfigurationError(f"must be a non-negative number, not {text!r}", field=name)
    return number
