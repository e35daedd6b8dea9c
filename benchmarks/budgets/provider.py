"""nginx with `limit_req`, in front of a server that accepts everything. Its access log is the record of a run."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from aiohttp import web

from benchmarks.budgets.rows import HOST, Row
from pydrm.testing.ports import Ports
from tests.handlers.self_signed import SelfSigned
from tests.support.servers import nginx


@dataclass(frozen=True)
class Request:
    began: float
    ended: float
    is_rejected: bool
    event_id: str


@contextlib.asynccontextmanager
async def serving(row: Row, directory: Path, ports: Ports) -> AsyncIterator[tuple[str, dict[str, str]]]:
    """Yield the base URL, and the fields that a resource needs to trust it."""
    backend, tls_port = ports.reserve(), ports.reserve()
    certificate = SelfSigned(directory / "tls").certificate
    http = f"""
        limit_req_zone $binary_remote_addr zone=all:1m rate={row.limit}r/s;
        log_format record '$msec $request_time $limit_req_status $http_webhook_id $uri';
    """
    locations = f"""
        listen {HOST}:{tls_port} ssl;
        ssl_certificate {certificate};
        ssl_certificate_key {certificate.with_suffix(".key")};
        access_log {directory}/record.log record;
        location / {{
            limit_req zone=all;
            limit_req_status {row.status};
            proxy_pass http://{HOST}:{backend};
            proxy_http_version 1.1;
            proxy_buffering off;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection $http_connection;
        }}
    """
    runner = web.ServerRunner(web.Server(_respond, handler_cancellation=True))
    await runner.setup()
    try:
        await web.TCPSite(runner, HOST, backend).start()
        with nginx(directory, locations, http=http) as server:
            scheme = "ws" if row.kind == "websockets" else "http"
            if row.has_tls:
                yield f"{scheme}s://{HOST}:{tls_port}/{row.kind}", {"tls_ca": str(certificate)}
            else:
                yield f"{scheme}://{HOST}:{server.port}/{row.kind}", {}
            # nginx logs a connection only when it has closed.
            await asyncio.sleep(1)
    finally:
        await runner.cleanup()


def record(directory: Path) -> list[Request]:
    lines = map(str.split, (directory / "record.log").read_text().splitlines())
    return [
        Request(float(ended) - float(seconds), float(ended), verdict == "REJECTED", event_id)
        for ended, seconds, verdict, event_id, _ in lines
        if verdict != "-"
    ]


async def _respond(request: web.BaseRequest) -> web.StreamResponse:
    if request.path.startswith("/websockets"):
        try:
            await (connection := web.WebSocketResponse()).prepare(request)
        except ConnectionError:
            return web.Response()  # the node was killed
        async for _ in connection:
            pass
        return connection
    if request.path.startswith("/streams"):
        await (stream := web.StreamResponse(headers={"Content-Type": "text/event-stream"})).prepare(request)
        while True:
            await stream.write(b"data: {}\n\n")
            await asyncio.sleep(15)
    return web.json_response({})
