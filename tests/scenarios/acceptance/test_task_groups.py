"""A handler's exceptions inside a task group, on three nodes, by the server's record of logins."""

import socketserver
import threading

from pydrm import Client, Resource
from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.scenario import LONG_TTL_S, PATIENCE_S, with_app
from tests.support.waiting import wait_until


def test_rejected_login_is_not_repeated_and_its_reason_is_shown(tmp_path):
    logins = []

    class Login(socketserver.StreamRequestHandler):
        def handle(self):
            logins.append(name := self.rfile.readline().decode().strip())
            self.wfile.write(f"{name}\n".encode())

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Login) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        port = server.server_address[1]
        resources = [Resource(id, kind="session", port=port) for id in ("rejected", "busy", "reset")]
        program = with_app("tests.scenarios.acceptance.task_group_app:set_up")
        try:
            with ProcessCluster("abc", lease_ttl_s=LONG_TTL_S, directory=tmp_path, program=program) as cluster:
                cluster.start()
                cluster.wait_ready()
                client = Client(cluster["a"].admin, timeout=PATIENCE_S)
                client.add(*resources)
                # An ordinary error is retried, so the others have had time to be.
                wait_until(lambda: logins.count("reset") >= 4)
                wait_until(lambda: client.resource("rejected")["state"] == "failed")
                wait_until(lambda: "the server is busy" in client.resource("busy")["detail"])

                assert (logins.count("rejected"), logins.count("busy")) == (1, 1)
                assert "the login was rejected" in client.resource("rejected")["detail"]
        finally:
            server.shutdown()
