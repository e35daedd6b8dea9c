"""Event streams from sse-starlette and from Node.js, both behind nginx, while nodes hand over and are killed."""

import asyncio
import contextlib
import itertools
import json
import os
import sys
from pathlib import Path
from typing import Any

import pytest

from pydrm import Client, HttpStream, ResourceManager, StreamEvent
from pydrm.testing.ports import Ports
from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.json_lines import JsonLines
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, LONG_TTL_S, spaced, with_app
from tests.support.servers import nginx, program, running
from tests.support.waiting import PATIENCE_S, wait_until

HERE = Path(__file__).parent


def set_up(drm: ResourceManager) -> None:
    """The application of the nodes."""
    log = os.open(os.environ["EVENT_LOG"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    @drm.on_message("store")
    async def store(event: StreamEvent) -> None:
        line = {"resource": event.resource.id, "node": event.hold.node, "token": event.token, "n": event.data["n"]}
        os.write(log, f"{json.dumps(line)}\n".encode())
        # Slower than the servers, so that a move finds a running callback and a backlog.
        await asyncio.sleep(0.01)


def test_a_planned_move_repeats_nothing_and_kill_9_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rounds: range
) -> None:
    commands = {
        "starlette": [sys.executable, str(HERE / "event_server.py")],
        "node": [program("node", "nodejs"), str(HERE / "event_server.js")],
    }
    monkeypatch.setenv("EVENT_LOG", str(tmp_path / "events.jsonl"))
    lines = JsonLines[dict[str, Any]](tmp_path, "events.jsonl")

    def stored(name: str, field: str) -> list[Any]:
        return [line[field] for line in lines.all() if line["resource"] == name]

    def wait_for_progress() -> None:
        goals = {name: max(stored(name, "n"), default=0) + 30 for name in commands}
        wait_until(lambda: all(goal in stored(name, "n") for name, goal in goals.items()), cluster.log_tails)

    with contextlib.ExitStack() as stack:
        ports, locations = stack.enter_context(Ports()), ""
        for name, command in commands.items():
            port = ports.reserve()
            stack.enter_context(running([*command, str(port)], port, tmp_path))
            locations += f"location /{name} {{ proxy_pass http://127.0.0.1:{port}/; proxy_http_version 1.1; }}"
        url = f"http://127.0.0.1:{stack.enter_context(nginx(tmp_path, locations)).port}/{{id}}"
        resources = [HttpStream(name, url=url, decode="json", on_message="store").to_dict() for name in commands]
        app = with_app("tests.scenarios.acceptance.test_http_stream:set_up")
        # A lost lease repeats events, so the lease is long until the planned moves are over.
        options = {"lease_ttl_s": LONG_TTL_S, "settings": {"stall_timeout": PATIENCE_S}}
        cluster = stack.enter_context(
            ProcessCluster("abc", resources=resources, directory=tmp_path, program=app, **options)
        )
        cluster.start()
        cluster.wait_ready(timeout_s=PATIENCE_S)
        wait_for_progress()

        for is_planned in itertools.chain([True], (False for _ in spaced(rounds))):
            for name in commands:
                victim, token = stored(name, "node")[-1], stored(name, "token")[-1]
                if is_planned:
                    cluster[victim].terminate()
                    assert cluster[victim].wait(timeout_s=PATIENCE_S) == 0
                else:
                    cluster[victim].kill()
                wait_for_progress()
                assert stored(name, "token")[-1] > token
                cluster.start(victim)
                cluster.wait_ready(timeout_s=PATIENCE_S)
                wait_for_progress()
            for name in commands:
                numbers, tokens = stored(name, "n"), stored(name, "token")
                assert (numbers if is_planned else sorted({*numbers})) == [*range(1, max(numbers) + 1)]
                assert numbers.count(1) == 1, "it started over instead of resuming"
                assert tokens == sorted(tokens)
            if is_planned:
                Client(cluster["a"].admin, timeout=PATIENCE_S).settings.set(lease_ttl=LEASE_TTL_S)
