"""
Runs a local cluster until Ctrl-C: replicas of cluster_app.py, and a fake third party for them to connect to.

    python examples/cluster.py --nodes 5

It prints commands to try, reports each move, and restarts replicas that exit.
"""

import argparse
import contextlib
import json
import os
import random
import secrets
import shlex
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer

from pydrm import Client, ClusterStatus, DrmError, ResourceRow
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.witness import Witness

APP = Path(__file__).with_name("cluster_app.py")
LEASE_TTL_S = 3
RESTART_DELAY_S = 8  # longer than a failover, so that you can watch it
REFRESH_INTERVAL_S = 0.25


def main() -> None:
    parser = argparse.ArgumentParser(description="Run replicas of cluster_app.py on this machine until Ctrl-C.")
    parser.add_argument("--nodes", type=int, choices=range(3, 10), default=3, metavar="N", help="3 to 9; default: 3")
    names = "abcdefghi"[: parser.parse_args().nodes]

    # Signals are only recorded, so that a second Ctrl-C cannot interrupt the cleanup.
    signals: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, lambda received, _: signals.append(received))

    # ProcessCluster appends "run CONFIG.toml" to the command, which the shell receives as $0 and $1.
    program = ["sh", "-c", f'export PYDRM_CONFIG="$1"; exec {shlex.join([sys.executable, str(APP)])}']
    with (
        tempfile.TemporaryDirectory(prefix="pydrm-") as directory,
        Witness(Path(directory), send_every_s=1) as feeds,
        http_server() as url,
        ProcessCluster(names, lease_ttl_s=LEASE_TTL_S, directory=Path(directory), program=program) as cluster,
    ):
        secret = f"whsec_{secrets.token_hex(16)}"
        os.environ.update(FEED_URL=feeds.url, PRICE_URL=url, WEBHOOK_URL=url, WEBHOOK_SECRET=secret)
        print(f"Starting {len(names)} replicas of {APP.name}; their logs are in {directory}", flush=True)
        cluster.start()
        monitor = Monitor(cluster)
        while not signals:
            monitor.refresh()
            time.sleep(REFRESH_INTERVAL_S)
    print("\nStopped all processes and deleted their files.")


@contextlib.contextmanager
def http_server() -> Iterator[str]:
    """Serve prices and receive webhooks. Yield the URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.respond({"time": time.time(), "price": random.randint(90, 110)})

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.respond({})

        def respond(self, body: object) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        def handle(self) -> None:
            with contextlib.suppress(ConnectionError):  # the replica was killed
                super().handle()

        def log_message(self, format: str, *args: object) -> None:
            """Disable the access log."""

    with ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}/"
        finally:
            server.shutdown()


class Monitor:
    """Prints what changes in the cluster, and restarts replicas as an orchestrator would."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._is_up = False
        self._leader: str | None = None
        self._rows: dict[str, ResourceRow] = {}  # as last reported
        self._restart_at: dict[str, float] = {}

    def refresh(self) -> None:
        self._restart_replicas()
        status = self._leader_status()
        leader = status["leader"] if status else None
        if not self._is_up:
            if not status or any(node["state"] != "alive" for node in status["nodes"]):
                return
            self._is_up = True
            print_guide(self._cluster, status["node"])
        if leader != self._leader:
            log(f"{leader} is the leader (pid {self._cluster[leader].pid})" if leader else "no leader responds")
            self._leader = leader
        if leader:
            with contextlib.suppress(DrmError):  # it has just been killed
                self._report_changes(self._client(leader).resources())

    def _restart_replicas(self) -> None:
        for name in self._cluster.names:
            replica = self._cluster[name]
            if replica.running:
                continue
            if not self._is_up:
                sys.exit(f"Replica {name} failed to start:\n{replica.log_tail()}")
            if name not in self._restart_at:
                self._restart_at[name] = time.monotonic() + RESTART_DELAY_S
                code = replica.wait(timeout_s=0)
                ending = "was killed" if code < 0 else f"exited with code {code}"
                log(f"{name} {ending}; restarting it in {RESTART_DELAY_S} s")
                if len(self._cluster.names) - len(self._restart_at) == len(self._cluster.names) // 2:
                    log("no quorum: all resources close until a majority of the replicas is back")
                    self._rows.clear()  # report each one when it reopens
            elif time.monotonic() >= self._restart_at[name]:
                del self._restart_at[name]
                replica.start()
                log(f"{name} restarted (pid {replica.pid})")

    def _leader_status(self) -> ClusterStatus | None:
        for name in sorted(self._cluster.running(), key=lambda name: name != self._leader):
            with contextlib.suppress(DrmError):
                status = self._client(name).status()
                if status["has_majority"] and status["leader"] == name:
                    return status
        return None

    def _client(self, name: str) -> Client:
        return Client(self._cluster[name].admin, timeout=1)

    def _report_changes(self, rows: list[ResourceRow]) -> None:
        changes = defaultdict(list)
        for row in rows:
            id, state, holder = row["id"], row["state"], row["holder"]
            if state in ("waiting", "opening", "releasing", "closed", "unknown"):
                continue  # in transition
            previous = self._rows.get(id)
            self._rows[id] = row
            if previous and state == "open" and previous["holder"] not in (None, holder):
                changes[f"moved from {previous['holder']} to {holder}"].append(id)
            elif not previous or (previous["state"], previous["token"]) != (state, row["token"]):
                changes[f"{state} on {holder}" if holder else state].append(id)
        for id in sorted(self._rows.keys() - {row["id"] for row in rows}):
            del self._rows[id]
            changes["removed"].append(id)
        for change, ids in sorted(changes.items()):
            log(f"  {change}: {', '.join(ids)}")


def print_guide(cluster: ProcessCluster, leader: str) -> None:
    # The suggested commands leave the first follower running, so its page stays up.
    first, second, *_ = (cluster[name] for name in cluster.names if name != leader)
    script = shutil.which("pydrm", path=Path(sys.executable).parent)
    pydrm = shlex.join([script] if script else [sys.executable, "-m", "pydrm"])
    replicas = "\n".join(f"  {name}  pid {cluster[name].pid:<8} {url}" for name, url in cluster.admins.items())
    guide = f"""
{replicas}

Admin page: {first.admin}

Try these in another terminal, one at a time:
  Kill the leader, {leader}. Its resources move when its {LEASE_TTL_S} s lease expires:
    kill -9 {cluster[leader].pid}
  Stop {second.name} gracefully. It hands its resources over first:
    kill {second.pid}
  Watch the message rates, or ask why a resource is where it is:
    {pydrm} top --admin {first.admin}
    {pydrm} why feed-1 --admin {first.admin}

Press Ctrl-C to stop the cluster.
"""
    print(guide, flush=True)


def log(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


if __name__ == "__main__":
    main()
