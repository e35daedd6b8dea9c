"""Nodes in web servers, judged by the third party."""

import re
import socket
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from pydrm.testing.processes.node import NodeProcess
from tests.scenarios.acceptance.scenario import LONG_TTL_S, make_scenario
from tests.support.waiting import PATIENCE_S


def served_by(server: str, *options: str) -> Sequence[str]:
    return (sys.executable, str(Path(__file__).with_name("web_app.py")), server, *options)


@pytest.mark.parametrize("server", ["uvicorn", "gunicorn", "aiohttp"])
def test_resources_are_held_elsewhere_while_a_client_is_still_served(tmp_path: Path, server: str):
    """An event stream of an open page may last for hours, and a web server waits for it."""
    with make_scenario(tmp_path, resources=30, lease_ttl_s=LONG_TTL_S, program=served_by(server)) as scenario:
        scenario.start_all()
        stopped = scenario.cluster["b"]
        with opened(stopped, "/ticks") as stream:
            wait_for_event(stream, time.monotonic())

            settled_s = scenario.settle("ac", stopped.terminate())

            wait_for_event(stream, settled_s)
        stopped.wait(timeout_s=PATIENCE_S)
        scenario.verify()


def opened(node: NodeProcess, path: str) -> socket.socket:
    """Send a request to the web server of *node*; return the connection on which the answer comes."""
    deadline_s = time.monotonic() + PATIENCE_S
    while not (found := re.findall(r"(?:running on|Running on|Listening at:) http://127\.0\.0\.1:(\d+)", node.log())):
        assert time.monotonic() < deadline_s, node.log_tail()
        time.sleep(0.05)
    connection = socket.create_connection(("127.0.0.1", int(found[-1])), timeout=PATIENCE_S)
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: app\r\nConnection: close\r\n\r\n".encode())
    return connection


def wait_for_event(stream: socket.socket, since_s: float) -> None:
    """Return when an event has come that the server sent after *since_s*."""
    received = b""
    while not any(float(sent_s) > since_s for sent_s in re.findall(rb"data: ([\d.]+)\n", received)):
        more = stream.recv(4096)
        assert more, "the server has ended the stream"
        received += more
