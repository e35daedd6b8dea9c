"""The deploy of orders-node.service: restart a node, wait for READY=1, and continue with the next."""

import socket

import pytest

from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.scenario import LONG_TTL_S
from tests.support.waiting import PATIENCE_S, wait_until


def test_voter_is_not_ready_until_it_reaches_the_other_voters(tmp_path, monkeypatch):
    """Otherwise the deploy would stop the leader next, and the two followers would have no quorum."""
    with (
        ProcessCluster("abc", with_links=True, lease_ttl_s=LONG_TTL_S, directory=tmp_path) as cluster,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
    ):
        cluster.start()
        cluster.wait_ready()
        restarted, other = sorted(set("abc") - {cluster.leader()})
        cluster[restarted].terminate()
        cluster[restarted].wait(timeout_s=PATIENCE_S)
        cluster.links.cut(restarted, other)
        systemd.bind(path := str(tmp_path / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", path)

        cluster[restarted].start()
        wait_until(lambda: f"not ready: this voter is not connected to {other}" in cluster[restarted].log())

        assert systemd.recv(4096) == b"STATUS=joining"
        with pytest.raises(BlockingIOError):
            systemd.recv(4096, socket.MSG_DONTWAIT)
        cluster.links.heal()
        systemd.settimeout(PATIENCE_S)
        assert b"READY=1" in systemd.recv(4096)
