"""Polls that resume, on three real nodes: killed between two pages, upgraded from the last release, and rolled back."""

import contextlib
import json
import threading
from collections import defaultdict
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from pydrm import Client, Resource
from pydrm.testing.processes import ProcessCluster
from tests.handlers.http_poll.providers import POLLS, Providers, iso_time_of, poll_fields
from tests.scenarios.acceptance.forks import CODE_AFTER_IMPORTS
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, PATIENCE_S, ROOT, with_app
from tests.scenarios.compatibility.history import unpack_release
from tests.support.waiting import wait_until

APP = "tests.scenarios.acceptance.paging_app:set_up"
# The last release without `{checkpoint}` in polls.
RELEASE = "8979714f"

# Runs the release for a node that has a file NAME.old beside its configuration, and this version for the others.
LAUNCHER = f"""
import os, sys
from pathlib import Path
config = Path(sys.argv[2])
paths = [str(config.parent / "release")] * config.with_suffix(".old").exists() + [{str(ROOT)!r}]
code = f"import sys; sys.path[:0] = {{paths}}; from pydrm.cli.main import main; sys.exit(main())"
os.execv(sys.executable, [sys.executable, "-c", code, *sys.argv[1:], "--app", {APP!r}])
"""


class Api(Providers):
    """Serves `Providers`, and reads what the nodes have saved. It can hold each poll's third request for new items."""

    def __init__(self, ledger):
        super().__init__()
        self.held, self.released = set(), threading.Event()
        self._ledger, self._lock, self._holds_from = ledger, threading.Lock(), None
        self._pages = defaultdict(int)
        self.released.set()

    def add_items(self, count, *, holds=False):
        with self._lock:
            self.count += count
            if holds:
                self.held, self.released, self._pages = set(), threading.Event(), defaultdict(int)

    def respond(self, path):
        name = path.strip("/").partition("?")[0]
        with self._lock:
            self._pages[name] += 1
            is_held, released = self._pages[name] >= 3, self.released
        if is_held and not released.is_set():
            self.held.add(name)
            released.wait(PATIENCE_S)
        with self._lock:
            return self.reply(path)

    def items(self, id):
        lines = self._ledger.read_text().split("\n")[:-1]
        return [n for resource, items in map(json.loads, lines) if resource == id for n in items]

    def wait_for_all(self, *ids):
        wait_until(lambda: all({*self.items(id)} == {*range(1, self.count + 1)} for id in ids))


@pytest.fixture
def api(tmp_path, monkeypatch):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body, status, headers = api.respond(self.path)
            content = json.dumps(body).encode()
            with contextlib.suppress(ConnectionError):  # the node was killed
                self.send_response(status)
                for name, value in {**headers, "Content-Length": len(content)}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(content)

        def log_message(self, *arguments):
            pass

    ledger = tmp_path / "items"
    ledger.touch()
    monkeypatch.setenv("ITEMS_LEDGER", str(ledger))
    api = Api(ledger)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        api.host = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield api
        api.released.set()
        server.shutdown()


def poll(api, id, name=None, **changes):
    return {"id": id, "kind": "http_poll", **poll_fields(api.host, name or id, interval=0.3, **changes)}


def client_of(cluster):
    return Client(cluster[cluster.running()[0]].admin, timeout=PATIENCE_S)


def holds_all(cluster, node):
    return all((row["holder"], row["state"]) == (node, "open") for row in client_of(cluster).resources())


def test_kill_9_between_pages_loses_nothing(api, tmp_path):
    polls = [poll(api, name) for name in POLLS]
    with ProcessCluster(
        "abc", resources=polls, lease_ttl_s=LEASE_TTL_S, directory=tmp_path, program=with_app(APP), even_after_s=None
    ) as cluster:
        api.add_items(4)
        cluster.start()
        cluster.wait_ready()
        api.wait_for_all(*POLLS)

        # Every poll is between two pages when its holder dies. The second time, its saved page has expired too.
        for has_expired in (False, True):
            holder = client_of(cluster).resource("github")["holder"]
            for name in POLLS:
                client_of(cluster).move(name, holder)
            wait_until(partial(holds_all, cluster, holder))
            api.add_items(20, holds=True)
            wait_until(lambda: api.held == {*POLLS})
            assert all(len({*api.items(name)}) < api.count for name in POLLS)

            cluster[holder].kill()
            api.add_items(5)
            if has_expired:
                api.expire_cursors()
            api.released.set()

            api.wait_for_all(*POLLS)
            cluster.start(holder)
            cluster.wait_ready()

        assert {name: api.items(name).count(1) for name in POLLS} == dict.fromkeys(POLLS, 1)


def test_polls_outlast_an_upgrade_and_a_rollback(api, tmp_path):
    def restart(*names, old):
        for name in names:
            if cluster[name].running:
                cluster[name].terminate()
        for name in names:
            if cluster[name].pid:
                assert cluster[name].wait(timeout_s=PATIENCE_S) == 0
            mark = tmp_path / f"{name}.old"
            mark.touch() if old else mark.unlink(missing_ok=True)
        cluster.start(*names)
        cluster.wait_ready(*names)

    def add_items(*ids):
        api.add_items(7)
        api.wait_for_all(*ids)
        # Nodes that stop together may lose their quorum before they have saved a position.
        for id in ("cursor", "own"):
            wait_until(
                lambda id=id: f'+/{api.count}"' in (client_of(cluster).get_checkpoint(id) or {}).get("target", "")
            )

    # The second poll uses the new names for its own data.
    with_cursor = dict.fromkeys(POLLS["google"]) | {"url": "calendar=a", "next_request": "cursor"}
    own_data = {"url": "calendar={checkpoint}", "checkpoint": "a/b", "next_page": "x", "checkpoint_field": "y"}
    stored = [poll(api, "cursor", "google", **with_cursor), poll(api, "own", "google", **with_cursor | own_data)]
    unpack_release(RELEASE, tmp_path / "release")
    with ProcessCluster(
        "abc", lease_ttl_s=LEASE_TTL_S, directory=tmp_path, program=(*CODE_AFTER_IMPORTS, LAUNCHER), even_after_s=None
    ) as cluster:
        restart("a", "b", "c", old=True)
        client_of(cluster).add(*map(Resource.from_dict, stored))
        add_items("cursor", "own")
        for name in "abc":
            restart(name, old=False)
            add_items("cursor", "own")
        client_of(cluster).add(Resource.from_dict(poll(api, "github")))
        add_items("cursor", "own", "github")
        wait_until(lambda: client_of(cluster).get_checkpoint("github") == iso_time_of(api.count))

        # The release cannot run the new poll. It says so, and leaves the checkpoint alone.
        restart("a", "b", "c", old=True)
        add_items("cursor", "own")
        wait_until(lambda: "{checkpoint} is not defined" in client_of(cluster).resource("github")["detail"])

        for name in "abc":
            restart(name, old=False)
        add_items("cursor", "own", "github")

        assert api.items("cursor") == api.items("own") == [*range(1, api.count + 1)]
        assert api.items("github").count(1) == 1
        assert {path.partition("&")[0] for path in api.requests if "calendar" in path} == {
            "/google?calendar=a",
            "/google?calendar=a/b",
        }
