"""
Builds and serves the aiohttp application of the admin API. docs/admin-api.md lists the routes.

To add a route, register a handler in the `ROUTES` of the module for its topic. List a new module in `application`.
"""

import logging
import socket
import ssl
import sys
from typing import Any

from aiohttp import web
from aiohttp.http import HttpProcessingError
from aiohttp.log import server_logger

from pydrm.admin import page
from pydrm.admin.connections import CONNECTIONS, Connections, count_request
from pydrm.admin.requests.access import Access
from pydrm.admin.requests.answers import MANAGER
from pydrm.admin.requests.guards import (
    ACCESS,
    BODY_BYTES_MAX,
    OWN_HOST,
    answer_errors,
    keep_connection_from_children,
    refuse_web_pages,
)
from pydrm.admin.requests.manager import Manager
from pydrm.admin.routes import budgets, cluster, events, history, planned, probes, resources
from pydrm.admin.routes.watch import add_watch

__all__ = ["application", "probes_application", "serve", "serve_also"]

_MALFORMED = (HttpProcessingError, web.RequestPayloadError)


def application(manager: Manager, *, own_host: str, access: Access | None = None) -> web.Application:
    """
    Create the admin application for *manager*.

    Args:
        own_host: A name to accept in the Host header, in addition to IP addresses and localhost.
        access: The authentication settings. If None, no authentication is required.
    """
    guards = [keep_connection_from_children, answer_errors, refuse_web_pages, count_request]
    app = web.Application(client_max_size=BODY_BYTES_MAX, middlewares=guards)
    app[MANAGER] = manager
    app[OWN_HOST] = own_host
    app[ACCESS] = access or Access()
    for module in (cluster, planned, resources, history, budgets, events, page, probes):
        app.add_routes(module.ROUTES)
    add_watch(app)
    return app


def probes_application(manager: Manager) -> web.Application:
    """Create an application that serves only the probes and metrics of *manager*."""
    app = web.Application(middlewares=[answer_errors, count_request])
    app[MANAGER] = manager
    app.add_routes(probes.ROUTES)
    return app


async def serve(
    app: web.Application, listener: socket.socket, *, shutdown_timeout_s: float, tls: ssl.SSLContext | None = None
) -> web.AppRunner:
    """Start serving *app* on *listener*. Call `cleanup` on the returned runner to stop."""
    app[CONNECTIONS] = Connections()
    app.on_shutdown.append(app[CONNECTIONS].close)
    runner = web.AppRunner(app, access_log=None, logger=_ServerLog(server_logger), shutdown_timeout=shutdown_timeout_s)
    await runner.setup()
    await serve_also(runner, listener, tls)
    return runner


async def serve_also(runner: web.AppRunner, listener: socket.socket, tls: ssl.SSLContext | None = None) -> None:
    """Serve the application of *runner* on an additional *listener*."""
    if listener.family == socket.AF_UNIX:
        # Only the app's own web workers connect here, so there are no limits.
        await web.SockSite(runner, listener, ssl_context=tls).start()
    else:
        assert runner.server is not None
        runner.app[CONNECTIONS].listen(listener, runner.server, tls)


class _ServerLog(logging.LoggerAdapter[logging.Logger]):
    """Logs malformed requests at DEBUG. aiohttp logs them as errors, so any client could flood the logs."""

    def exception(self, msg: object, *args: object, **kwargs: Any) -> None:
        is_client_error = isinstance(kwargs.get("exc_info") or sys.exception(), _MALFORMED)
        (self.logger.debug if is_client_error else self.logger.exception)(msg, *args, **kwargs)
