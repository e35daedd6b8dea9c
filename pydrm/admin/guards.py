"""
The checks that come before each answer of the admin API, and the answers to requests that fail.

A request must show who sends it, if `Access` wants that. Two more rules keep out web pages that are open in a browser
on the node's machine. A POST needs a JSON content type, which a page of another origin may not send without permission
(Fetch standard, "CORS-safelisted request-header"). And where nobody has to show a token or a certificate, the Host
header must be an IP address, localhost or the configured name: an attacker's host name that resolves to 127.0.0.1 is
refused. The probes are for everyone.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Awaitable, Callable

from aiohttp import web

from pydrm.admin.access import Access
from pydrm.admin.answers import MANAGER, failure
from pydrm.admin.bodies import LINES_TYPES
from pydrm.admin.problem import Problem, problem_of
from pydrm.admin.server import Manager
from pydrm.errors import DrmError, Unavailable
from pydrm.monitoring.probes import PATHS
from pydrm.system.forks import keep_from_children
from pydrm.system.log import event, get_logger

__all__ = ["ACCESS", "BODY_BYTES_MAX", "OWN_HOST", "answer_errors", "keep_connection_from_children", "refuse_web_pages"]

logger = get_logger("pydrm.admin.routes")

# The whole body is in memory several times.
BODY_BYTES_MAX = 16 * 1024 * 1024

ACCESS: web.AppKey[Access] = web.AppKey("access")
OWN_HOST: web.AppKey[str] = web.AppKey("own_host")

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@web.middleware
async def answer_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    try:
        return await handler(request)
    except DrmError as error:
        return failure(problem_of(error, has_majority=await _has_majority(error, request.app[MANAGER])))
    except web.HTTPRequestEntityTooLarge:
        return failure(Problem(413, "too-large", f"the body is longer than {BODY_BYTES_MAX} bytes"))
    except web.HTTPException as error:
        answer = failure(
            Problem(error.status, error.reason.lower().replace(" ", "-"), f"{request.path}: {error.reason}")
        )
        if "Allow" in error.headers:
            # A 405 must have it (RFC 9110, section 15.5.6).
            answer.headers["Allow"] = error.headers["Allow"]
        return answer
    except Exception:
        # A bug of pydrm must not look like the client's mistake, nor end the node.
        logger.exception(
            "the admin API failed to answer %s %s", request.method, request.path, extra=event("admin.failed")
        )
        return failure(Problem(500, "failed", "this is a bug in pydrm; the node's log has the details"))


async def _has_majority(error: DrmError, manager: Manager) -> bool:
    """Whether the node is in touch with a majority. Only the answer to Unavailable depends on it."""
    if not isinstance(error, Unavailable):
        return True
    seen = await asyncio.to_thread(manager.status)
    # A node that hears a majority but does not reach it has none either; such a node's lease is over.
    return bool(seen["has_majority"] and seen["lease"]["valid"])


@web.middleware
async def keep_connection_from_children(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Have the client's connection end with this process, although a forked child lives on."""
    if (sock := request.get_extra_info("socket")) is not None:
        keep_from_children(sock.fileno())
    return await handler(request)


@web.middleware
async def refuse_web_pages(request: web.Request, handler: Handler) -> web.StreamResponse:
    if request.path in PATHS:
        # An orchestrator may use any name of this machine and has no token, and these answers change nothing.
        return await handler(request)
    access = request.app[ACCESS]
    authorization, certificate = request.headers.get("Authorization", ""), request.get_extra_info("peercert")
    if not (_is_for_all(request) or access.lets_in(authorization, certificate)):
        refused = failure(Problem(401, "unauthorized", "the request shows no valid token, and no certificate"))
        refused.headers["WWW-Authenticate"] = "Bearer"
        return refused
    if not access.is_restricted and not _is_own_host(request.host, request.app[OWN_HOST]):
        return failure(Problem(403, "forbidden", f"this node is not {request.host!r}"))
    if request.method == "POST" and request.content_type not in ("application/json", *LINES_TYPES):
        return failure(Problem(415, "wrong-type", "the content type must be application/json or application/x-ndjson"))
    return await handler(request)


def _is_for_all(request: web.Request) -> bool:
    """Whether this is the page, which asks people for the token; it says nothing of the cluster."""
    return request.path == "/" or request.path.startswith("/page/")


def _is_own_host(header: str, own_host: str) -> bool:
    host = header.lower() if header.endswith("]") else header.lower().rsplit(":", 1)[0]
    if host in ("localhost", own_host.lower()):
        return True
    try:
        ipaddress.ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return False
    return True
