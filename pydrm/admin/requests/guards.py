"""
Middleware of the admin API: request checks and error responses.

A request must authenticate if `Access` requires it. Two more rules block web pages that are open in a browser on the
node's machine. First, a POST requires a JSON content type, which a cross-origin page cannot send without permission
(Fetch standard, "CORS-safelisted request-header"). Second, if authentication is disabled, the Host header must be an IP
address, localhost or the configured name, which defeats DNS rebinding. The probes are exempt from all checks.
"""

import ipaddress
from collections.abc import Awaitable, Callable

from aiohttp import web

from pydrm.admin.requests.access import Access
from pydrm.admin.requests.answers import MANAGER, failure
from pydrm.admin.requests.bodies import BODY_BYTES_MAX, LINES_TYPES
from pydrm.admin.requests.manager import Manager
from pydrm.admin.requests.problem import Problem, problem_of
from pydrm.admin.requests.read_only import IS_READ_ONLY, may_request
from pydrm.errors import DrmError, Unavailable
from pydrm.monitoring.probes import PATHS
from pydrm.system.admin_requests import ACCEPTS_STALE, IS_ADMIN_REQUEST
from pydrm.system.forks import keep_from_children
from pydrm.system.log import event, get_logger
from pydrm.system.threads import to_thread

__all__ = [
    "ACCESS",
    "BODY_BYTES_MAX",
    "OWN_HOST",
    "answer_errors",
    "keep_connection_from_children",
    "refuse_web_pages",
    "role_of",
]

logger = get_logger("pydrm.admin.application")

ACCESS: web.AppKey[Access] = web.AppKey("access")
OWN_HOST: web.AppKey[str] = web.AppKey("own_host")

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@web.middleware
async def answer_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    IS_ADMIN_REQUEST.set(True)
    # A change only queries to describe its result. An error there would tell the client that it had not been made.
    is_change = request.method == "POST" and request.path != "/v1/resources/compare"
    ACCEPTS_STALE.set(is_change or request.query.get("stale") == "true")
    try:
        return await handler(request)
    except DrmError as error:
        return failure(problem_of(error, has_majority=await _has_quorum(error, request.app[MANAGER])))
    except web.HTTPRequestEntityTooLarge:
        return failure(Problem(413, "too-large", f"the body is longer than {BODY_BYTES_MAX} bytes"))
    except web.HTTPException as error:
        response = failure(
            Problem(error.status, error.reason.lower().replace(" ", "-"), f"{request.path}: {error.reason}")
        )
        if "Allow" in error.headers:
            # Required in a 405 response (RFC 9110, section 15.5.6).
            response.headers["Allow"] = error.headers["Allow"]
        return response
    except Exception:
        # A bug in pydrm must neither look like a client error nor crash the node.
        logger.exception(
            "the admin API failed to handle %s %s", request.method, request.path, extra=event("admin.failed")
        )
        return failure(Problem(500, "failed", "this is a bug in pydrm; see the node's logs for details"))


async def _has_quorum(error: DrmError, manager: Manager) -> bool:
    """Return whether the node has quorum. This only affects the response to Unavailable."""
    if not isinstance(error, Unavailable):
        return True
    seen = await to_thread(manager.status)
    # A node that can receive from a majority but not send to it has no quorum either, and its lease expires.
    return bool(seen["has_majority"] and seen["lease"]["valid"])


@web.middleware
async def keep_connection_from_children(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Make sure that the client's connection closes with this process, even if a forked child outlives it."""
    if (sock := request.get_extra_info("socket")) is not None:
        keep_from_children(sock.fileno())
    return await handler(request)


@web.middleware
async def refuse_web_pages(request: web.Request, handler: Handler) -> web.StreamResponse:
    if request.path in PATHS:
        # Probes are read-only, and an orchestrator has no token and may use any host name.
        return await handler(request)
    access = request.app[ACCESS]
    role = role_of(request)
    if role is None and not _is_public(request):
        response = failure(Problem(401, "unauthorized", "a valid admin token or client certificate is required"))
        response.headers["WWW-Authenticate"] = "Bearer"
        return response
    if role == "read-only" and not (_is_public(request) or may_request(request.method, request.path)):
        message = "this token is read-only: changing the cluster and reading or comparing definitions need full access"
        return failure(Problem(403, "read-only", message))
    IS_READ_ONLY.set(role == "read-only")
    if not access.is_restricted and not _is_own_host(request.host, request.app[OWN_HOST]):
        remedy = "use the node's IP address, or set admin_token_file on the node and send its token"
        return failure(Problem(403, "forbidden", f"invalid Host header: {request.host!r}; {remedy}"))
    if request.method == "POST" and request.content_type not in ("application/json", *LINES_TYPES):
        return failure(Problem(415, "wrong-type", "the content type must be application/json or application/x-ndjson"))
    return await handler(request)


def role_of(request: web.Request) -> str | None:
    """Return the access that the credentials of *request* have now. See `Access.role_of`."""
    return request.app[ACCESS].role_of(request.headers.get("Authorization", ""), request.get_extra_info("peercert"))


def _is_public(request: web.Request) -> bool:
    """Return whether *request* is for the admin page, which prompts for the token and contains no cluster data."""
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
